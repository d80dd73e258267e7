"""Opens the data directories, the bucket and the backup of 9ec187b5, the first release with a tier."""

import shutil

import pytest
from old_data import contents, full_state, tiered_state
from old_data.later_state import LOCK, bus_address, later_entities
from old_data.nodes import ADMIN, Nodes
from old_data.tiered_state import BUSY_TIER, COLD_JOBS, TIER
from protocols import sqs
from secured import PROGRAM, wait_for
from servicebus_helpers import bus_client, receive, send, texts, without_client_pauses  # noqa: F401
from test_old_data import (
    check_after_writes_and_restart,
    check_credentials,
    check_logins,
    check_producer_continues,
    check_routing,
    check_workers_continue,
    unpack,
    verify,
)

SECTIONS = [*contents.EVERYTHING, later_entities]
BY_PRIORITY = [*range(1, COLD_JOBS, 2), *range(0, COLD_JOBS, 2)]


def check_jobs(nodes, queue, numbers):
    assert nodes.run(f"queue work {queue} --count {len(numbers)} -- cat") == "".join(f"{it}," for it in numbers)


def check_cold_queues(nodes, first):
    check_jobs(nodes, "cold", range(first, COLD_JOBS))
    nodes.run("dlq redrive cold")
    check_jobs(nodes, "cold", [1])
    check_jobs(nodes, "cold-urgent", BY_PRIORITY)


def check_service_bus(nodes, kept):
    with bus_client(bus_address(nodes)) as client:
        for amount in [5, 200]:
            send(client, "bus-events", f"{amount} euros", application_properties={"amount": amount})
        forwarded = receive(client.get_queue_receiver("bus-inbox"), 2)
        assert [(str(it), it.application_properties[b"checked"]) for it in forwarded] == [("old refund", 1), ("200 euros", 1)]
        send(client, "bus-jobs", "new")
        jobs = client.get_queue_receiver("bus-jobs")
        assert texts(receive(jobs, 2) + jobs.receive_deferred_messages(kept["deferred"])) == ["once", "new", "deferred"]
        with client.get_queue_receiver("bus-sessions", session_id="order-1") as receiver:
            assert (receiver.session.get_state(), texts(receive(receiver))) == (b"after step 1", ["step 2"])


def check_listeners(nodes, kept):
    check_service_bus(nodes, kept)
    check_routing(nodes)
    with full_state.amqp(nodes, "eu") as connection:
        assert wait_for(lambda: connection.channel().basic_get("mail")[2]) == b"old mail"


def check_periodic_message_returns(nodes, group):
    """In an existing FIFO queue, a duplicate does not restart the window."""
    nodes.run("queue alter sqs-ticks.fifo --set dedup.window=1s")
    amazon = sqs.connect(nodes.address("sqs"))
    url = amazon.get_queue_url(QueueName="sqs-ticks.fifo")["QueueUrl"]

    def tick():
        amazon.send_message(QueueUrl=url, MessageBody=group, MessageGroupId=group)
        return amazon.receive_message(QueueUrl=url).get("Messages")

    for _ in range(2):
        (message,) = wait_for(tick, patience=30)
        assert message["Body"] == group
        amazon.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


def migrate(nodes, expected):
    """Feature level 14 turns labels into settings. A queue with ForwardTo then reads its backlog without a worker."""
    expected["queues"]["amqp@orders"]["settings"]["dead.exchange"] = "shop-dead"
    name = "bus-events/subscriptions/large"
    expected["queues"][name]["settings"]["forward"] = "bus-inbox"
    # The only record is marked for another subscription.
    expected["queues"][name]["partitions"][0] |= {"backlog": 0, "ended": {"filtered": 1}}
    wait_for(lambda: nodes.json(f"queue describe {name}")["partitions"][0].get("backlog") == 0, f"{name} keeps its backlog")


def test_directories_of_9ec187b5_open_whole(tmp_path):
    old = unpack("9ec187b5", tmp_path)
    with Nodes(PROGRAM, tmp_path) as nodes:
        verify(nodes)
        nodes.start(options=TIER)
        wait_for(lambda: contents.has_settled(nodes))
        contents.check(contents.read(nodes, SECTIONS), old["contents"])
        # These messages have a copy, or are only in the tier.
        check_jobs(nodes, "cold", range(3, 10))
        check_periodic_message_returns(nodes, "before")
        expected = contents.read(nodes, SECTIONS)

        nodes.run("cluster finalize")
        migrate(nodes, expected)
        check_after_writes_and_restart(nodes, expected, SECTIONS, TIER)
        check_producer_continues(nodes, old["kept"])
        check_credentials(nodes, old["kept"])
        check_workers_continue(nodes, old["kept"])
        check_cold_queues(nodes, 10)
        check_listeners(nodes, old["kept"])
        check_periodic_message_returns(nodes, "after")
        assert nodes.call("Session", "GetSessionState", lock=LOCK).state == b"balance 5"

        # The old lists, catalogs and backup are continued.
        nodes.stop()
        catalog = tiered_state.newest_catalog(nodes)
        nodes.start(options=BUSY_TIER)
        objects = tiered_state.objects(nodes, "cold")
        nodes.produce("cold", ["new"])
        wait_for(lambda: tiered_state.objects(nodes, "cold") > objects and tiered_state.newest_catalog(nodes) > catalog)
        nodes.run("backup backup")
        nodes.stop()
        assert nodes.json("verify tier")["sound"] and nodes.json("verify backup")["sound"]


@pytest.mark.parametrize(("source", "name"), [("backup", "restored"), ("tier", "adopted")])
def test_copy_of_9ec187b5_is_restored_whole(tmp_path, source, name):
    old = unpack("9ec187b5", tmp_path)
    shutil.rmtree(tmp_path / "1")
    with Nodes(PROGRAM, tmp_path) as nodes:
        assert nodes.json(f"verify {source}")["sound"]
        nodes.start([1], TIER)
        nodes.run(f"restore backup --security {ADMIN}" if source == "backup" else "restore tier")
        migrate(nodes, old[name])
        contents.check(contents.read_restored(nodes, later_entities), old[name])
        # A restore ends the lease of the message 2.
        check_cold_queues(nodes, 2)
        check_listeners(nodes, old["kept"])
        if source == "backup":
            check_logins(nodes, old["kept"])
