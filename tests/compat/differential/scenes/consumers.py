"""Groups with `group.protocol=consumer`."""

from differential.scenes.groups import commit
from differential.stage import INT_MAX, only, until


def beat(s, epoch, group=None, version=1, **fields):
    group = s.name if group is None else group
    unchanged = {"group_id": group, "member_id": "a", "member_epoch": epoch, "subscribed_topic_names": None, "topic_partitions": None}
    return s.coordinate(group, "ConsumerGroupHeartbeat", version, **unchanged | fields)


def join(s, group=None, **fields):
    return beat(s, 0, group, **{"rebalance_timeout": 60_000, "subscribed_topic_names": [s.name], "topic_partitions": []} | fields)


def describe(s, group, version=1):
    return only(s.coordinate(group, "ConsumerGroupDescribe", version, group_ids=[group], include_authorized_operations=False), "groups")


def consumer_joins(s):
    s.create()
    cases = {
        "no member id": {"member_id": ""},
        "no member id, version 0": {"member_id": "", "version": 0},
        "empty instance id": {"instance_id": ""},
        "empty rack": {"rack_id": ""},
        "null topics": {"subscribed_topic_names": None},
        "no topics": {"subscribed_topic_names": []},
        "unknown topic": {"subscribed_topic_names": ["missing"]},
        "invalid topic": {"subscribed_topic_names": ["a b", ""]},
        "a topic twice": {"subscribed_topic_names": [s.name] * 2},
        "1001 topics": {"subscribed_topic_names": [f"t{it}" for it in range(1001)]},
        "null partitions": {"topic_partitions": None},
        "owned partitions": {"topic_partitions": [{"topic_id": s.id, "partitions": [0]}]},
        "topics and a pattern": {"subscribed_topic_regex": "a.*"},
    }
    cases |= {f"timeout {it}": {"rebalance_timeout": it} for it in (-1, 0, INT_MAX)}
    cases |= {f"assignor '{it}'": {"server_assignor": it} for it in ("", "range", "uniform", "own")}
    cases |= {f"pattern '{it}'": {"subscribed_topic_names": None, "subscribed_topic_regex": it} for it in ("", "(", r"\Qa.b\E", "(?=a)", "(?i)A")}
    for number, (label, fields) in enumerate(cases.items()):
        yield label, {"error_code": join(s, f"{s.name}-{number}", **fields)["error_code"]}
    yield "empty group id", join(s, "")
    for epoch in (1, -1, -2, -3):
        yield f"epoch {epoch} in an unknown group", beat(s, epoch, "missing")
    for group in ("missing", ""):
        yield f"describe '{group}'", describe(s, group)


def consumer_members(s):
    s.create(partitions=2)
    owned, epoch = [{"topic_id": s.id, "partitions": [0, 1]}], 0

    def is_assigned():
        nonlocal epoch
        answer = beat(s, epoch) if epoch else join(s, instance_id="i", rack_id="r")
        epoch = answer["member_epoch"]
        return answer if answer["assignment"] and answer["assignment"]["topic_partitions"] else None

    yield "assigned", until(is_assigned)
    beat(s, epoch, topic_partitions=owned)
    yield "nothing new", beat(s, epoch)
    for version in (0, 1):
        yield f"describe, version {version}", describe(s, s.name, version)
    yield "describe as a classic group", only(s.coordinate(s.name, "DescribeGroups", 6, groups=[s.name]), "groups")
    other = s.coordinator(s.name) % 3 + 1
    yield "describe at another node", s.call("ConsumerGroupDescribe", 1, other, group_ids=[s.name], include_authorized_operations=False)
    yield "unknown member", beat(s, epoch, member_id="b")
    yield "unknown member leaves", beat(s, -1, member_id="b")
    yield "instance in use", join(s, member_id="b", instance_id="i")
    for label, (member, at) in {"own": ("a", epoch), "later": ("a", epoch + 1), "another's": ("b", epoch), "no": ("", -1)}.items():
        yield f"commit with {label} epoch", commit(s, s.name, member_id=member, generation_id_or_member_epoch=at)
    yield "delete", s.coordinate(s.name, "DeleteGroups", 2, groups_names=[s.name])
    yield "delete offsets", s.coordinate(s.name, "OffsetDelete", 0, group_id=s.name, topics=[{"name": s.name, "partitions": [{}]}])
    yield "leave for a while", beat(s, -2, instance_id="i")
    yield "return", join(s, member_id="c", instance_id="i")
    yield "replaced member", beat(s, epoch, instance_id="i")
    yield "later epoch", beat(s, INT_MAX, member_id="c")
    yield "leave", beat(s, -1, member_id="c")
    yield "describe when empty", describe(s, s.name)
