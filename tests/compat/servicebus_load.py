"""Sends numbered messages with Service Bus while nodes stop and start."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

from azure.servicebus import ServiceBusMessage
from azure.servicebus.exceptions import ServiceBusError
from secured import wait_for
from servicebus_helpers import bus_client

PAUSE_SECONDS = 0.05


class Senders:
    """Sends to an entity through each address. A number is the body and the property `n`, and is never sent again."""

    def __init__(self, addresses, entity):
        self.entity = entity
        self.failed = []
        self._acknowledged = {it: [] for it in addresses}
        self._numbers = itertools.count()
        self._ended = threading.Event()

    def __enter__(self):
        self._threads = ThreadPoolExecutor(len(self._acknowledged))
        self._tasks = [self._threads.submit(self._send, *it) for it in self._acknowledged.items()]
        return self

    def __exit__(self, *_):
        self._ended.set()
        self._threads.shutdown()
        for task in self._tasks:
            task.result()

    @property
    def acknowledged(self):
        return set().union(*self._acknowledged.values())

    def advance(self, count=10):
        """Waits until each node has acknowledged this many further sends."""
        goals = {address: len(it) + count for address, it in self._acknowledged.items()}
        wait_for(lambda: all(len(self._acknowledged[it]) >= goal for it, goal in goals.items()), self.failed, 180)

    def _send(self, address, acknowledged):
        while not self._ended.wait(PAUSE_SECONDS):
            number = None
            try:
                with bus_client(address) as client, client.get_queue_sender(self.entity) as sender:
                    while not self._ended.wait(PAUSE_SECONDS):
                        number = next(self._numbers)
                        sender.send_messages(ServiceBusMessage(str(number), application_properties={"n": number}), timeout=30)
                        acknowledged.append(number)
            except ServiceBusError as error:
                if number is not None:
                    self.failed.append((number, error))
