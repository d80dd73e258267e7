"""Generated clients need no routing and no group protocol."""

import collections
import contextlib
import importlib
import os
import queue
import signal
import threading

import grpc
import pytest
from kafka.partitioner.default import murmur2
from test_grpc import call, stubs, wait_for  # noqa: F401


class Stream:
    """A call with streams in both directions."""

    def __init__(self, server, service, method, metadata=()):
        messages = importlib.import_module(f"duramen.v1.{service.lower()}_pb2")
        services = importlib.import_module(f"duramen.v1.{service.lower()}_pb2_grpc")
        described = messages.DESCRIPTOR.services_by_name[f"{service}Service"].methods_by_name[method]
        self.request, self.requests = getattr(messages, described.input_type.name), queue.Queue()
        self.channel = grpc.insecure_channel(server, [("grpc.max_receive_message_length", -1)])
        start = getattr(getattr(services, f"{service}ServiceStub")(self.channel), method)
        self.responses = start(iter(self.requests.get, None), timeout=90, metadata=metadata)

    def send(self, **fields):
        self.requests.put(self.request(**fields))
        return self

    def next(self):
        return next(self.responses)

    def close(self):
        self.requests.put(None)
        return list(self.responses)

    def failure(self):
        with pytest.raises(grpc.RpcError) as failed:
            list(self.responses)
        return f"{failed.value.code().name}: {failed.value.details()}"


@pytest.fixture
def servers(cluster):
    return cluster.grpc.split(",")


def fill(server, topic, count, partitions=0):
    if partitions:
        call(server, "Admin", "CreateTopic", name=topic, partitions=partitions)
    records = [{"key": b"k%d" % (it % 50), "value": b"%d" % it} for it in range(count)]
    return call(server, "Log", "Publish", topic=topic, records=records).records


def consume(server, name, **start):
    return Stream(server, "Consumer", "Consume").send(start={"group": name, "topics": [name], **start})


def offsets(response):
    return [record.offset for record in response.records]


def described(server, name):
    return call(server, "Group", "DescribeGroup", group=name)


def test_publish_places_keys_as_java_does_and_every_node_lists_the_offsets(servers, name):
    placed = fill(servers[0], name, 50, partitions=7)
    assert [it.partition for it in placed] == [(murmur2(b"k%d" % it) & 0x7FFFFFFF) % 7 for it in range(50)]
    counts = collections.Counter(it.partition for it in placed)
    for server in servers:
        asked = [{"partition": it, "position": {"last": 0}} for it in range(8)]
        listed = call(server, "Log", "ListOffsets", topic=name, partitions=asked)
        assert [it.offset for it in listed.partitions[:7]] == [counts[it] for it in range(7)]
        assert [it.HasField("error") for it in listed.partitions] == [False] * 7 + [True]
        assert any(listed.topic_id)
    for count in 0, 10_001:
        pytest.raises(grpc.RpcError, fill, servers[0], name, count).match("1 to 10000 records")


def test_calls_of_groups_and_leaders_work_at_every_node(servers, name):
    fill(servers[0], name, 10, partitions=1)
    partition = {"topic": name}
    for number, server in enumerate(servers, 1):
        call(server, "Group", "CommitOffsets", group=name, offsets=[{"partition": partition, "offset": 9}])
        call(server, "Group", "ResetOffsets", group=name, offsets=[{"partition": partition, "offset": 5}])
        assert described(server, name).partitions[0].committed.offset == 5
        assert [it.group for it in call(server, "Group", "ListGroups", whole_cluster=True).groups].count(name) == 1
        assert sum(it.group == name for node in servers for it in call(node, "Group", "ListGroups").groups) == 1

        member = Stream(server, "Group", "Member").send(join={"group": name, "member_id": "m", "subscription": {"topics": [name]}})
        granted = wait_for(lambda member=member: member.next().assignment.granted)[0]
        advanced = {"partition": partition, "since": granted.since, "from_offset": 5, "to_offset": 6}
        assert not call(server, "Group", "CommitWithOutputs", group=name, member_id="m", offsets=[advanced]).duplicate
        call(server, "Group", "RemoveMember", group=name, member_id="m")
        assert "member" in list(member.responses)[-1].error.message

        assert not call(server, "Group", "DeleteOffsets", group=name, partitions=[partition]).refused
        call(server, "Group", "DeleteGroup", group=name)
        pytest.raises(grpc.RpcError, described, server, name).match("NOT_FOUND")
        assert call(server, "Admin", "DeleteRecords", topic=name, before=number).log_start_offset == number
        assert call(server, "Backup", "DescribePartition", topic=name).high_watermark == 10


def test_streams_of_records_work_at_every_node_unless_the_client_routes(servers, name):
    fill(servers[0], name, 1, partitions=1)
    redirects = 0
    for number, server in enumerate(servers):
        call(server, "Admin", "DescribeTopic", name=name)
        producer, first = Stream(server, "Log", "ProduceStream"), 1 + 20 * number
        for _ in range(20):
            producer.send(topic=name, records={"records": [{"value": b"v"}]})
        assert [it.ack.base_offset for it in producer.close()] == list(range(first, first + 20))
        start = {"topic": name, "position": {"last": 1}, "format": "FETCH_FORMAT_RECORDS"}
        assert offsets(Stream(server, "Log", "FetchStream").send(start=start, credit_bytes=1).close()[0].records) == [first + 19]
        routing = Stream(server, "Log", "FetchStream", [("duramen-routing", "client")])
        redirects += routing.send(start=start, credit_bytes=1).close()[0].error.HasField("leader")
    assert redirects == len(servers) - 1


def test_settlement_names_its_outcome(servers, name):
    fill(servers[0], name, 2, partitions=1)
    call(servers[0], "Queue", "CreateQueue", queue=name, topics=[{"topic": name}], set={"start": "earliest"})
    one, two = call(servers[0], "Queue", "Receive", queue=name, max_messages=2, max_wait_ms=20_000).messages
    settlements = [{"receipt": one.receipt}, {"receipt": two.receipt, "outcome": "OUTCOME_REJECT"}]
    assert call(servers[0], "Queue", "Settle", queue=name, settlements=settlements).applied == [1, 3]
    assert call(servers[0], "Queue", "Settle", queue=name, settlements=settlements[:1]).applied == [0]


def test_consume_continues_after_the_last_commit_at_any_node(servers, name):
    fill(servers[0], name, 20, partitions=1)
    for number, server in enumerate(servers):
        stream = consume(server, name, max_records=2)
        first = stream.next()
        assert offsets(first) == [2 * number, 2 * number + 1]
        stream.send(commit=first.id).close()
        group = described(server, name)
        assert (len(group.members), group.partitions[0].committed.offset) == (0, 2 * number + 2)


def test_partition_moves_only_after_its_open_response_is_committed(servers, name):
    fill(servers[0], name, 50, partitions=2)
    old = consume(servers[0], name, max_records=3)
    held = [old.next(), old.next()]
    new = consume(servers[-1], name, max_records=3)
    revoked = wait_for(lambda: [it for member in described(servers[0], name).members for it in member.revoked])
    last = next(it for it in held if it.partition == revoked[0].partition)
    moved = queue.Queue()
    threading.Thread(target=lambda: moved.put(new.next()), daemon=True).start()
    committed = [last]

    def finish():
        # The old member may not have heard of the revocation yet.
        with contextlib.suppress(grpc.RpcError):
            for response in old.send(commit=last.id).responses:
                committed.append(response)
                old.send(commit=response.id)

    threading.Thread(target=finish, daemon=True).start()
    first = moved.get(timeout=60)
    assert (first.partition, offsets(first)[0]) == (last.partition, offsets(committed[-1])[-1] + 1)
    old.responses.cancel()
    other = new.next()
    assert (other.partition, offsets(other)) == (1 - last.partition, [0, 1, 2])


def test_commit_from_before_a_reset_does_not_undo_it_and_deleted_records_are_skipped(servers, name):
    fill(servers[0], name, 10, partitions=1)
    stream = consume(servers[0], name, position={"last": 2}, max_records=2)
    stale = stream.next()
    assert offsets(stale) == [8, 9]
    call(servers[0], "Admin", "DeleteRecords", topic=name, before=3)
    call(servers[0], "Group", "ResetOffsets", group=name, offsets=[{"partition": {"topic": name}, "offset": 1}])
    again = stream.send(commit=stale.id).next()
    assert (offsets(again), again.deleted_offsets) == ([3, 4], 2)
    stream.close()
    assert described(servers[0], name).partitions[0].committed.offset == 1


def test_consume_delivers_a_large_record_beside_a_partition_that_is_past_its_end(servers, name):
    call(servers[0], "Admin", "CreateTopic", name=name, partitions=2, config={"max.message.bytes": "16MiB"})
    call(servers[0], "Log", "Produce", topic=name, records={"records": [{"value": bytes(9 << 20)}]})
    call(servers[0], "Group", "ResetOffsets", group=name, offsets=[{"partition": {"topic": name, "partition": 1}, "offset": 7}])
    stream = consume(servers[0], name)
    assert len(stream.next().records[0].value) == 9 << 20
    assert stream.close() == []


def test_stream_at_a_leader_still_learns_that_it_has_moved(cluster, servers, name):
    if len(servers) < 3:
        pytest.skip("needs three nodes")
    fill(servers[0], name, 1, partitions=1)
    old = wait_for(lambda: call(servers[0], "Admin", "DescribeTopic", name=name).topic.partitions[0].leader)
    stream, records = Stream(cluster.nodes[old]["grpc"], "Log", "ProduceStream"), {"records": [{"value": b"v"}]}
    assert stream.send(topic=name, records=records).next().ack.base_offset == 1
    call(servers[0], "Admin", "MoveLeader", topic=name, to=old % 3 + 1)
    assert wait_for(lambda: stream.send(topic=name, records=records).next().error.leader.id) == old % 3 + 1


def test_consume_names_the_mistakes_of_its_client(servers, name):
    server = servers[0]
    fill(server, name, 1, partitions=1)
    assert "invalid start" in Stream(server, "Consumer", "Consume").send(commit=1).failure()
    assert "invalid topics" in consume(server, name, topics=[]).failure()
    assert "invalid topics" in consume(server, name, topics=["a, b"]).failure()
    assert "invalid group" in consume(server, name, group="").failure()
    assert "invalid pattern" in consume(server, name, pattern="(").failure()
    assert "invalid max_processing_ms" in consume(server, name, max_processing_ms=2**32 - 1).failure()
    assert "invalid commit" in consume(server, name).send(commit=99).failure()
    assert consume(server, name, max_processing_ms=1000).failure().startswith("DEADLINE_EXCEEDED: response 1 got no commit")
    assert not described(server, name).members


def test_stream_outlives_its_coordinator(cluster, servers, name):
    if len(servers) < 3:
        pytest.skip("needs three nodes")
    fill(servers[0], name, 600, partitions=6)
    coordinator = call(servers[0], "Group", "FindCoordinator", group=name).coordinator
    stream = consume(next(it for it in servers if it != coordinator.address), name, max_records=10)
    seen = collections.defaultdict(list)
    while sum(map(len, seen.values())) < 600:
        response = stream.next()
        seen[response.partition] += offsets(response)
        stream.send(commit=response.id)
        if response.id == 10:
            os.kill(cluster.nodes[coordinator.id]["pid"], signal.SIGKILL)
    assert stream.close() == []
    assert all(it == list(range(len(it))) for it in seen.values())
