"""Share groups."""

import uuid

from differential.stage import INT_MAX, LEADER, LONG_MAX, ROLES, is_fine, only, until
from differential.wire import batch

MEMBER = "AAAAAAAAAAAAAAAAAAAAAg"
GROUP = 32
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)


def beat(s, epoch, group=None, topics=None, **fields):
    group = s.name if group is None else group
    return s.coordinate(group, "ShareGroupHeartbeat", 1, group_id=group, member_epoch=epoch, subscribed_topic_names=topics, **{"member_id": MEMBER} | fields)


def join(s):
    """Joins a group that starts at the first record. Returns the answer with the assignment."""
    resource = {"resource_type": GROUP, "resource_name": s.name}
    assert is_fine(s.call("IncrementalAlterConfigs", 1, resources=[{**resource, "configs": [{"name": "share.auto.offset.reset", "value": "earliest"}]}]))
    until(lambda: "'earliest'" in str(s.call("DescribeConfigs", 4, resources=[{**resource, "configuration_keys": None}])))
    answers = [beat(s, 0, topics=[s.name])]

    def is_assigned():
        return (answers[-1]["assignment"] or {}).get("topic_partitions") or answers.append(beat(s, answers[-1]["member_epoch"]))

    until(is_assigned)
    return answers[-1]


def describe(s, group):
    return only(s.coordinate(group, "ShareGroupDescribe", 1, group_ids=[group], include_authorized_operations=False), "groups")


def offsets(s, group, topics, version=1):
    answer = s.coordinate(group, "DescribeShareGroupOffsets", version, groups=[{"group_id": group, "topics": topics}])
    return only(answer, "groups", "topics", "partitions")


def call(s, api, epoch, acks=(), at=LEADER, version=2, topic=None, index=0, **fields):
    acks = [{"first_offset": first, "last_offset": last, "acknowledge_types": list(kinds)} for first, last, *kinds in acks]
    topics = [{"topic_id": topic or s.id, "partitions": [{"partition_index": index, "acknowledgement_batches": acks}]}]
    usual = {"group_id": s.name, "member_id": MEMBER, "share_session_epoch": epoch, "topics": topics, "forgotten_topics_data": []}
    sizes = {"max_wait": 100, "min_bytes": 1, "max_records": 100, "batch_size": 100}
    answer = s.call(api, version, at, **usual | sizes | fields)
    # Batches and ranges may be divided differently, and a partition without news may be left out.
    parts = [it for topic in answer["responses"] for it in topic["partitions"]]
    acquired = [
        [at, it["delivery_count"]] for part in parts for it in part.get("acquired_records", ()) for at in range(it["first_offset"], it["last_offset"] + 1)
    ]
    errors = {name: sum(it.get(field, 0) for it in parts) for name, field in [("partition", "error_code"), ("acknowledgement", "acknowledge_error_code")]}
    return {"error_code": answer["error_code"], **errors, "acquired": acquired}


def share_members(s):
    s.create()
    for number, (label, topics) in enumerate({"null": None, "no": [], "unknown": ["missing"]}.items()):
        yield f"{label} topics", {"error_code": beat(s, 0, f"{s.name}-{number}", topics)["error_code"]}
    yield "empty group id", beat(s, 0, "", [s.name])
    yield "no member id", beat(s, 0, topics=[s.name], member_id="")
    for epoch in (1, -1, -2):
        yield f"epoch {epoch} in an unknown group", beat(s, epoch, "missing")
    yield "describe an unknown group", describe(s, "missing")
    yield "offsets of an unknown group", offsets(s, "missing", None)
    joined = join(s)
    yield "assigned", joined
    yield "nothing new", beat(s, joined["member_epoch"])
    yield "describe", describe(s, s.name)
    yield "unknown member", beat(s, 1, member_id="b")
    yield "later epoch", beat(s, INT_MAX)
    yield "delete", s.coordinate(s.name, "DeleteGroups", 2, groups_names=[s.name])
    yield "leave", beat(s, -1)
    yield "describe when empty", describe(s, s.name)
    yield "delete when empty", s.coordinate(s.name, "DeleteGroups", 2, groups_names=[s.name])


def share_sessions(s):
    s.create()
    join(s)
    for api in ("ShareFetch", "ShareAcknowledge"):
        for epoch in (1, -1):
            yield f"{api} with epoch {epoch} and no session", call(s, api, epoch)
        yield f"{api} that opens a session and acknowledges", call(s, api, 0, [(0, 0, ACCEPT)])
    for role, at in ROLES.items():
        yield role, call(s, "ShareFetch", 0, at=at)
    cases = {"version 1": {"version": 1}, "unknown topic": {"topic": uuid.UUID(int=77)}, "no topics": {"topics": []}}
    cases |= {f"partition {it}": {"index": it} for it in (-1, 1)}
    cases |= {f"{name} {it!r}": {name: it} for name in ("group_id", "member_id") for it in (None, "")}
    cases |= {f"{name} {it}": {name: it} for name in ("max_records", "max_bytes", "min_bytes", "batch_size") for it in (-1, 0, INT_MAX)}
    for label, fields in cases.items():
        yield label, call(s, "ShareFetch", 0, **fields)
    yield "skipped epoch", call(s, "ShareFetch", 5)
    yield "close", call(s, "ShareAcknowledge", -1)
    yield "closed", call(s, "ShareFetch", 1)


def share_deliveries(s):
    s.create()
    s.store(batch(range(6)))
    join(s)
    epochs = iter(range(INT_MAX))

    def receive():
        return until(lambda: call(s, "ShareFetch", next(epochs))["acquired"])

    yield "first delivery", receive()
    cases = {
        "nothing": [],
        "reversed": [(1, 0, ACCEPT)],
        "overlapping": [(0, 2, ACCEPT), (1, 3, ACCEPT)],
        "no type": [(0, 0)],
        "too few types": [(0, 2, ACCEPT, ACCEPT)],
        "unknown type": [(0, 0, 9)],
        "renewal that is not announced": [(0, 0, RENEW)],
        "not delivered": [(50, 50, ACCEPT)],
        "largest offset": [(LONG_MAX, LONG_MAX, ACCEPT)],
        "each type": [(0, 3, RELEASE, ACCEPT, REJECT, GAP)],
        "accepted again": [(1, 1, ACCEPT)],
    }
    for label, acks in cases.items():
        yield label, call(s, "ShareAcknowledge", next(epochs), acks)
    yield "renewal", call(s, "ShareAcknowledge", next(epochs), [(4, 4, RENEW)], is_renew_ack=True)
    yield "second delivery", receive()
    yield "accept in a fetch", call(s, "ShareFetch", next(epochs), [(0, 0, ACCEPT), (4, 5, ACCEPT)])
    s.store(batch())
    yield "later record", receive()
    for label, (topic, index) in {"unknown topic": ("missing", 0), "unknown partition": (s.name, 1)}.items():
        yield f"offsets of an {label}", {"start": offsets(s, s.name, [{"topic_name": topic, "partitions": [index]}], 0).get("start_offset")}
    yield "lag", offsets(s, s.name, None)["lag"]


def share_resets(s):
    s.create()
    for _ in range(3):
        s.store(batch())

    def alter(offset, topic=s.name, index=0, group=s.name):
        topics = [{"topic_name": topic, "partitions": [{"partition_index": index, "start_offset": offset}]}]
        answer = s.coordinate(group, "AlterShareGroupOffsets", 0, group_id=group, topics=topics)
        return {"error_code": only(answer, "responses", "partitions")["error_code"]}

    def start():
        return {"start": offsets(s, s.name, None, 0).get("start_offset")}

    yield "empty group id", alter(0, group="")
    for label, offset in {"new group": 2, "back": 1}.items():
        yield label, alter(offset) | start()
    yield "unknown topic", alter(0, "missing")
    yield "unknown partition", alter(0, index=1)
    for offset in (-2, 1000):
        yield f"offset {offset}", alter(offset, group=f"{s.name}{offset}")
    join(s)
    yield "with a member", alter(0) | start()
