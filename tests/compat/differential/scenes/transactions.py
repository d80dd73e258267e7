"""Transactions and their coordinator."""

from differential.scenes.groups import commit, committed
from differential.stage import INT_MAX, LONG_MAX, codes, is_fine, only, until
from differential.wire import TRANSACTIONAL, batch


def call(s, api, version, **fields):
    return s.coordinate(s.name, api, version, key_type=1, **fields)


def init(s, timeout=60_000):
    return call(s, "InitProducerId", 4, transactional_id=s.name, transaction_timeout_ms=timeout)


def describe(s):
    return only(call(s, "DescribeTransactions", 0, transactional_ids=[s.name]), "transaction_states")


def transaction(s):
    # Kafka ends a response with its segment, and starts a new one when the timestamps jump.
    s.create({"segment.ms": str(LONG_MAX)})
    yield "describe an unknown id", describe(s)
    for timeout in (-1, 0, INT_MAX):
        yield f"timeout of {timeout} ms", init(s, timeout)
    yield "empty id", s.call("InitProducerId", 4, transactional_id="", transaction_timeout_ms=1000)
    yield "init", (producer := init(s))
    own = {"transactional_id": s.name, "producer_id": producer["producer_id"], "producer_epoch": producer["producer_epoch"]}

    def add(partitions, **changes):
        fields = own | changes | {"topics": [{"name": s.name, "partitions": partitions}]}
        return sorted(codes(call(s, "AddPartitionsToTxn", 3, **{f"v3_and_below_{name}": it for name, it in fields.items()})))

    def write(sequence):
        return s.produce(batch(attributes=TRANSACTIONAL, writer=(own["producer_id"], own["producer_epoch"], sequence)), transactional_id=s.name)

    yield "end before the beginning", call(s, "EndTxn", 3, **own, committed=True)
    yield "write before the beginning", write(0)
    yield "add an unknown partition", add([0, 1])
    yield "add with another producer", add([0], producer_id=own["producer_id"] + 1)
    yield "add with another epoch", add([0], producer_epoch=77)
    for number, end in enumerate(["abort", "commit"]):
        yield f"{end}: add", add([0])
        yield f"{end}: write", write(number)
        yield f"{end}: add offsets", call(s, "AddOffsetsToTxn", 3, **own, group_id=s.name)
        topics = [{"name": s.name, "partitions": [{"committed_offset": 5}]}]
        yield f"{end}: offsets", s.coordinate(s.name, "TxnOffsetCommit", 3, **own, group_id=s.name, topics=topics)
        yield f"{end}: state", describe(s)["transaction_state"]
        yield f"{end}: list", call(s, "ListTransactions", 1, state_filters=["Ongoing", "unknown"], producer_id_filters=[own["producer_id"]])
        for level in (0, 1):
            yield f"{end}: open, fetch at level {level}", s.fetch(2 * number, isolation_level=level)
            yield f"{end}: open, end at level {level}", s.list_offset(-1, isolation_level=level)
            yield f"{end}: open, offsets at level {level}", committed(s, s.name, require_stable=bool(level))
        for label, is_commit in {"end": end == "commit", "again": end == "commit", "the opposite": end != "commit"}.items():
            yield f"{end}: {label}", call(s, "EndTxn", 3, **own, committed=is_commit)
        yield f"{end}: fetch", until(lambda: s.fetch(isolation_level=1), lambda it: it["last_stable_offset"] == 2 * number + 2)
        yield f"{end}: committed offsets", until(lambda: committed(s, s.name, require_stable=True), is_fine)
    yield "init again", init(s)
    for version in (1, 3):
        yield f"fenced, version {version}", call(s, "EndTxn", version, **own, committed=True)


def order_of_offsets(s):
    s.create()
    other = f"{s.name}-other"

    def begin(name, group, offset):
        """Stages an offset. Returns a function that ends the transaction."""
        producer = s.coordinate(name, "InitProducerId", 4, key_type=1, transactional_id=name, transaction_timeout_ms=60_000)
        own = {"transactional_id": name, "producer_id": producer["producer_id"], "producer_epoch": producer["producer_epoch"]}
        assert is_fine(s.coordinate(name, "AddOffsetsToTxn", 3, key_type=1, **own, group_id=group))
        topics = [{"name": s.name, "partitions": [{"committed_offset": offset}]}]
        assert is_fine(s.coordinate(group, "TxnOffsetCommit", 3, **own, group_id=group, topics=topics))

        def end(commits):
            assert is_fine(s.coordinate(name, "EndTxn", 3, key_type=1, **own, committed=commits))
            # This waits until the verdict has reached the group.
            s.coordinate(name, "InitProducerId", 4, key_type=1, transactional_id=name, transaction_timeout_ms=60_000)

        return end

    topics = [{"name": s.name, "partitions": [{"partition_index": 0}]}]
    writes = {
        "higher commit": lambda group: commit(s, group, partition={"committed_offset": 20}),
        "lower commit": lambda group: commit(s, group, partition={"committed_offset": 7}),
        "deleted offset": lambda group: s.coordinate(group, "OffsetDelete", 0, group_id=group, topics=topics),
        "deleted group": lambda group: s.coordinate(group, "DeleteGroups", 2, groups_names=[group]),
        "committed transaction": lambda group: begin(other, group, 8)(True),
        "aborted transaction": lambda group: begin(other, group, 8)(False),
    }
    for number, (label, write) in enumerate(writes.items()):
        group = f"{s.name}-{number}"
        assert is_fine(commit(s, group))
        end = begin(s.name, group, 10)
        assert is_fine(write(group) or {})
        end(True)
        yield f"{label} after staging", committed(s, group, require_stable=True)
