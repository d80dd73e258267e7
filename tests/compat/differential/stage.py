"""What scenes use to talk to a cluster of three nodes, and to wait for it."""

import time

from differential.wire import Node

# The roles of the nodes for the topics of a stage.
LEADER, FOLLOWER, STRANGER = 1, 2, 3
ROLES = {"leader": LEADER, "follower": FOLLOWER, "node without a replica": STRANGER}
INT_MAX, LONG_MAX = 2**31 - 1, 2**63 - 1
TIMEOUT_MS = 60_000


def until(ask, is_done=bool):
    deadline = time.monotonic() + 90
    while not is_done(answer := ask()):
        assert time.monotonic() < deadline, answer
        time.sleep(0.05)
    return answer


def codes(answer):
    """Returns all error codes in an answer."""
    if isinstance(answer, dict):
        return {code for name, it in answer.items() for code in ({it} if name.endswith("error_code") else codes(it))}
    return {code for it in answer for code in codes(it)} if isinstance(answer, list) else set()


def is_fine(answer):
    return codes(answer) <= {0}


def only(answer, *lists):
    """Descends into lists of one element. Stops at an answer with another form."""
    for name in lists:
        if answer.get("error_code") or len(answer.get(name) or ()) != 1:
            break
        answer = answer[name][0]
    return answer


def new_topic(name, settings=None, **fields):
    configs = [{"name": key, "value": value} for key, value in (settings or {}).items()]
    return {"name": name, "num_partitions": -1, "replication_factor": -1, "configs": configs, **fields}


def placed(*replicas):
    return [{"partition_index": index, "broker_ids": it} for index, it in enumerate(replicas)]


class Stage:
    def __init__(self, addresses, name):
        self.nodes = {node: Node(address) for node, address in addresses.items()}
        self.name, self.id = name, None
        # The leader epochs that the scene tells apart, the oldest first.
        self.epochs = []

    def close(self):
        for node in self.nodes.values():
            node.close()

    def call(self, api, version, at=LEADER, **fields):
        return self.nodes[at].call(api, version, **fields)

    def coordinate(self, key, api, version, key_type=0, **fields):
        """Calls a coordinator, again while it is loading or busy."""
        return until(lambda: self.call(api, version, self.coordinator(key, key_type), **fields), lambda it: not codes(it) & {14, 15, 16, 51})

    def coordinator(self, key, key_type=0):
        found = until(lambda: self.call("FindCoordinator", 3, key=key, key_type=key_type), lambda it: not codes(it) & {14, 15})
        return found["node_id"] if is_fine(found) else LEADER

    def create(self, settings=None, partitions=1, replicas=(LEADER, FOLLOWER)):
        """Creates the scene's topic."""
        topic = new_topic(self.name, {"retention.ms": "-1", **(settings or {})}, assignments=placed(*[list(replicas)] * partitions))
        created = self.call("CreateTopics", 7, topics=[topic], timeout_ms=TIMEOUT_MS)
        assert is_fine(created), created
        self.id = created["topics"][0]["topic_id"]
        self.elect(LEADER, partitions)

    def elect(self, leader, partitions=1):
        """Waits until the preferred replica leads, and all nodes know it."""

        def is_elected():
            self.call("ElectLeaders", 2, topic_partitions=[{"topic": self.name, "partitions": list(range(partitions))}])
            is_known = all([it["leader_id"] for it in self.metadata(at)["partitions"]] == [leader] * partitions for at in self.nodes)
            return is_known and all(is_fine(self.list_offset(-1, leader, partition_index=it)) for it in range(partitions))

        until(is_elected)

    def note_epoch(self, leader):
        self.epochs.append(self.list_offset(-1, leader)["leader_epoch"])

    def metadata(self, at=LEADER):
        return only(self.call("Metadata", 12, at, topics=[{"name": self.name}], allow_auto_topic_creation=False), "topics")

    def produce(self, records, at=LEADER, version=11, topic=None, index=0, **fields):
        topics = [{"name": self.name, "topic_id": self.id, "partition_data": [{"index": index, "records": records}], **(topic or {})}]
        fields = {"transactional_id": None, "acks": -1, "timeout_ms": TIMEOUT_MS, "topic_data": topics, **fields}
        return only(self.call("Produce", version, at, **fields), "responses", "partition_responses")

    def store(self, records, at=LEADER, **fields):
        stored = self.produce(records, at, **fields)
        assert is_fine(stored), stored
        return stored

    def fetch(self, offset=0, at=LEADER, version=12, topic=None, partitions=({},), **fields):
        asked = [{"fetch_offset": offset, "partition_max_bytes": 1 << 20, **it} for it in partitions]
        fields = {"topics": [{"topic": self.name, "topic_id": self.id, "partitions": asked, **(topic or {})}], **fields}
        return only(self.call("Fetch", version, at, **fields), "responses", "partitions")

    def list_offset(self, timestamp, at=LEADER, version=10, isolation_level=0, **partition):
        topics = [{"name": self.name, "partitions": [{"timestamp": timestamp, **partition}]}]
        return only(self.call("ListOffsets", version, at, replica_id=-1, isolation_level=isolation_level, topics=topics), "topics", "partitions")

    def delete_records(self, offset, at=LEADER, index=0):
        topics = [{"name": self.name, "partitions": [{"partition_index": index, "offset": offset}]}]
        return only(self.call("DeleteRecords", 2, at, topics=topics, timeout_ms=TIMEOUT_MS), "topics", "partitions")

    def reassign(self, replicas, index=0):
        topics = [{"name": self.name, "partitions": [{"partition_index": index, "replicas": replicas}]}]
        return only(self.call("AlterPartitionReassignments", 0, topics=topics), "responses", "partitions")
