"""Sends and receives messages with the official client of Azure Service Bus."""

from contextlib import suppress

from azure.servicebus import ServiceBusClient, ServiceBusMessage
from azure.servicebus.exceptions import MessageLockLostError
from servicebus_helpers import admin_client


class Client:
    """The address is a connection string. The key of a message is its session id."""

    def __init__(self, address, name):
        self.address, self.name = address, name
        self.client = ServiceBusClient.from_connection_string(address, retry_total=10, retry_mode="fixed")
        self.sender, self.receiver = self.client.get_queue_sender(name), self.client.get_queue_receiver(name)

    def create(self):
        with admin_client(self.address) as admin:
            admin.create_queue(self.name)

    def send(self, messages):
        batch = [ServiceBusMessage(it["body"], session_id=it.get("key"), application_properties=dict(it.get("headers") or {})) for it in messages]
        self.sender.send_messages(batch)
        return [it.message_id for it in batch]

    def receive(self, count_max):
        # Opening the link must not count against the short wait.
        received = self.receiver.__enter__().receive_messages(count_max, max_wait_time=2)
        for message in received:
            # A lock can expire during an election. The message then arrives again.
            with suppress(MessageLockLostError):
                self.receiver.complete_message(message)
        return [dict(body=b"".join(it.body), key=it.session_id, headers=_headers(it), id=it.message_id) for it in received]

    def close(self):
        self.client.close()


def _headers(message):
    return {name.decode(): value.decode(errors="replace") for name, value in (message.application_properties or {}).items() if isinstance(value, bytes)}
