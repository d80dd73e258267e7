"""What a queue has stored below feature level 14 keeps its meaning after `cluster finalize`."""

from datetime import UTC, datetime, timedelta

import pytest
from azure.servicebus import ServiceBusMessage
from azure.servicebus.exceptions import ServiceBusError
from old_data.later_state import bus_address
from old_data.nodes import Nodes
from old_data.tiered_state import TIER
from secured import PROGRAM, wait_for
from servicebus_helpers import admin_client, bus_client, peek, texts, without_client_pauses  # noqa: F401
from test_old_data import unpack

pytestmark = pytest.mark.timeout(180)


def schedule(client, queue, body):
    with client.get_queue_sender(queue) as sender:
        return sender.schedule_messages(ServiceBusMessage(body), datetime.now(UTC) + timedelta(hours=1))


def test_old_sequence_number_cancels_its_own_message_after_the_forwarding_has_changed(tmp_path):
    unpack("9ec187b5", tmp_path)
    with Nodes(PROGRAM, tmp_path) as nodes:
        nodes.start(options=TIER)
        admin = admin_client(bus_address(nodes))
        admin.create_queue("elsewhere")
        changes = {"again": "--set forward=again-end", "redirected": "--set forward=elsewhere", "stopped": "--reset forward"}
        numbers = {}
        with bus_client(bus_address(nodes)) as client:
            for queue in changes:
                admin.create_queue(queue, forward_to=admin.create_queue(f"{queue}-end").name)
                numbers[queue] = schedule(client, queue, "old")
            nodes.run("cluster finalize")
            for queue, change in changes.items():
                wait_for(lambda: nodes.attempt(f"queue alter {queue} {change}").returncode == 0)
                schedule(client, queue, "new")
                with client.get_queue_sender(queue) as sender:
                    sender.cancel_scheduled_messages(numbers[queue])
                assert [texts(peek(client.get_queue_receiver(it))) for it in [queue, f"{queue}-end"]] == [["new"], []], queue
            admin.delete_queue("redirected-end")
            with client.get_queue_sender("redirected") as sender, pytest.raises(ServiceBusError, match="before an upgrade"):
                sender.cancel_scheduled_messages(numbers["redirected"])
            assert texts(peek(client.get_queue_receiver("redirected"))) == ["new"]
