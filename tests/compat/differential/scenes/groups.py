"""Committed offsets, and groups with the classic protocol."""

from differential.stage import INT_MAX, LONG_MAX, only


def commit(s, group, version=9, topic=None, partition=None, **fields):
    topics = [{"name": topic or s.name, "partitions": [{"committed_offset": 1, **(partition or {})}]}]
    return only(s.coordinate(group, "OffsetCommit", version, group_id=group, topics=topics, **fields), "topics", "partitions")


def committed(s, group, version=7, topic=None, index=0, **fields):
    asked = {"group_id": group, "topics": [{"name": topic or s.name, "partition_indexes": [index]}]}
    answer = s.coordinate(group, "OffsetFetch", version, **asked, groups=[asked], **fields)
    return only(only(answer, "groups"), "topics", "partitions")


def offsets(s):
    s.create()
    yield "none yet", committed(s, s.name)
    yield "generation of an unknown group", commit(s, s.name, generation_id_or_member_epoch=1, member_id="a")
    for version in range(2, 10):
        yield f"commit, version {version}", commit(s, s.name, version)
    for version in range(1, 10):
        yield f"fetch, version {version}", committed(s, s.name, version)
    cases = {f"offset {it}": {"committed_offset": it} for it in (0, -1, -2, LONG_MAX)}
    cases |= {f"metadata of {it} bytes": {"committed_metadata": "m" * it} for it in (4096, 4097)}
    cases |= {"null metadata": {"committed_metadata": None}, "epoch": {"committed_leader_epoch": INT_MAX}}
    for label, partition in cases.items():
        yield label, [commit(s, s.name, partition=partition), committed(s, s.name)]
    for index in (-1, 1):
        yield f"partition {index}", [commit(s, s.name, partition={"partition_index": index}), committed(s, s.name, index=index)]
    yield "unknown topic", [commit(s, s.name, topic="missing"), committed(s, s.name, topic="missing")]
    for label, group in {"empty": "", "long": "g" * 250, "with a newline": "a\nb", "with spaces and umlauts": "ä ö"}.items():
        yield f"group id {label}", commit(s, group)
    for label, topics in {"all": None, "no": []}.items():
        yield f"{label} topics", s.coordinate(s.name, "OffsetFetch", 7, group_id=s.name, topics=topics)
    for group, topic in [("missing", s.name), (s.name, "missing"), (s.name, s.name)]:
        yield f"delete {topic} of {group}", s.coordinate(group, "OffsetDelete", 0, group_id=group, topics=[{"name": topic, "partitions": [{}]}])
    yield "deleted", committed(s, s.name)


def members(s):
    s.create()

    def call(api, version, **fields):
        return s.coordinate(s.name, api, version, group_id=s.name, **fields)

    def join(**fields):
        usual = {"session_timeout_ms": 60_000, "rebalance_timeout_ms": 60_000, "protocol_type": "own", "protocols": [{"name": "p", "metadata": b"m"}]}
        return call("JoinGroup", 9, **usual | fields)

    def describe(version=5):
        return only(s.coordinate(s.name, "DescribeGroups", version, groups=[s.name]), "groups")

    def delete():
        return s.coordinate(s.name, "DeleteGroups", 2, groups_names=[s.name])

    for version in (5, 6):
        yield f"describe an unknown group, version {version}", describe(version)
    yield "delete an unknown group", delete()
    yield "heartbeat in an unknown group", call("Heartbeat", 4, member_id="a")
    for timeout in (-1, 0, INT_MAX):
        yield f"session of {timeout} ms", join(session_timeout_ms=timeout)
    yield "no protocols", join(protocols=[])
    yield "no protocol type", join(protocol_type="")
    yield "unknown member", join(member_id="a")
    yield "first join", (joined := join())
    yield "second join", (joined := join(member_id=joined["member_id"]))
    member, generation = joined["member_id"], joined["generation_id"]
    own = {"member_id": member, "generation_id": generation}
    yield "sync", call("SyncGroup", 5, **own, protocol_type="own", protocol_name="p", assignments=[{"member_id": member, "assignment": b"a"}])
    for label, it in {"the member": own, "another generation": own | {"generation_id": 77}, "a stranger": own | {"member_id": "a"}}.items():
        yield f"heartbeat of {label}", call("Heartbeat", 4, **it)
        yield f"sync of {label}", call("SyncGroup", 4, **it)
        yield f"commit of {label}", commit(s, s.name, member_id=it["member_id"], generation_id_or_member_epoch=it["generation_id"])
    yield "commit without a member", commit(s, s.name)
    yield "heartbeat at another node", s.call("Heartbeat", 4, s.coordinator(s.name) % 3 + 1, group_id=s.name, **own)
    for version in range(7):
        yield f"describe, version {version}", describe(version)
    for states, types in [([], []), (["stable"], ["CLASSIC"]), (["Empty"], []), ([], ["consumer"]), (["unknown"], [])]:
        listed = s.coordinate(s.name, "ListGroups", 5, states_filter=states, types_filter=types)
        yield f"list {states} {types}", [it for it in listed["groups"] if it["group_id"] == s.name]
    yield "delete with a member", delete()
    yield "leave", call("LeaveGroup", 5, members=[{"member_id": "a"}, {"member_id": member}])
    yield "describe an empty group", describe()
    yield "delete", delete()
