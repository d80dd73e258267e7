"""Producers, groups and a worker. Each runs in a thread, and notes when it has finished each record."""

import asyncio
import math
import random
import threading
import time

import confluent_kafka
import duramen
import duramen.aio

from .nodes import GRPC, KAFKA, MIB, addresses

NOISE = random.Random(0).randbytes(MIB)
# No record may expire during a case.
DELIVERY_SECONDS = 1800
IDLE_SECONDS = 0.005
KAFKA_OPTIONS = {"bootstrap.servers": addresses(KAFKA), "log_level": 2}


def connect():
    return duramen.connect(addresses(GRPC), request_timeout=120)


class Client(threading.Thread):
    def __init__(self, name, topic):
        super().__init__(name=name, daemon=True)
        self.topic = topic
        self.finished_at = {}
        self.errors = []

    def run(self):
        try:
            self.work()
        except Exception as error:
            self.errors.append(repr(error))

    def rate(self, start, end):
        """Returns the records per second."""
        return sum(start <= at < end for at in self.finished_at.copy().values()) / (end - start)


class Writer(Client):
    """Writes `count` records to the partitions in turn, at a pace in records per second, with at most `window` in flight."""

    def __init__(self, name, topic, partitions, size, pace=math.inf, count=math.inf, window=math.inf):
        super().__init__(name, topic)
        self.partitions = partitions
        self.size = int(size)
        self.pace = pace
        self.count = count
        self.window = window
        self.sent_at = {}
        self.places = {}

    def stop(self):
        self.count = 0

    def value(self, number):
        start = number % 4096
        return NOISE[start : start + self.size]

    def in_flight(self):
        return len(self.sent_at) - len(self.finished_at) - len(self.errors)

    def records(self):
        """Yields the arguments of each record, or the seconds to wait while none is due."""
        started = time.monotonic()
        while (number := len(self.sent_at)) < self.count or self.in_flight():
            due = started + number / self.pace
            early = due - time.monotonic()
            if early > 0 or number >= self.count or self.in_flight() >= self.window:
                yield max(early, IDLE_SECONDS)
                continue
            key = f"{self.name} {number}".encode()
            # A producer that blocks also delays the records that are due meanwhile.
            self.sent_at[key] = due
            yield {"value": self.value(number), "key": key, "partition": self.partitions[number % len(self.partitions)]}

    def acknowledged(self, key, partition, offset):
        self.places[key] = partition, offset
        self.finished_at[key] = time.monotonic()


class SdkWriter(Writer):
    def work(self):
        asyncio.run(self._write())

    async def _write(self):
        async def wait(key, delivery):
            stored = await producer.wait(delivery)
            self.acknowledged(key, stored.partition, stored.offset)

        async with (
            duramen.aio.connect(addresses(GRPC)) as client,
            client.producer(self.topic, in_flight_bytes=256 * MIB, delivery_timeout=DELIVERY_SECONDS) as producer,
            asyncio.TaskGroup() as tasks,
        ):
            for record in self.records():
                if isinstance(record, dict):
                    tasks.create_task(wait(record["key"], await producer.send(**record)))
                    await asyncio.sleep(0)
                else:
                    await asyncio.sleep(record)


class KafkaWriter(Writer):
    def work(self):
        producer = confluent_kafka.Producer(KAFKA_OPTIONS | {"enable.idempotence": True, "message.timeout.ms": DELIVERY_SECONDS * 1000})
        # Otherwise the first records wait for the client's next scan of unknown topics.
        producer.list_topics(self.topic, timeout=60)
        for record in self.records():
            if isinstance(record, dict):
                producer.produce(self.topic, **record, on_delivery=self._delivered)
                producer.poll(0)
            else:
                producer.poll(record)

    def _delivered(self, error, message):
        if error:
            self.errors.append(str(error))
        else:
            self.acknowledged(message.key(), message.partition(), message.offset())


class Reader(Client):
    def received(self, key):
        self.finished_at.setdefault(key, time.monotonic())


class SdkGroup(Reader):
    def work(self):
        for record in connect().group_consumer(self.name, self.topic):
            self.received(record.key)


class KafkaGroup(Reader):
    def work(self):
        consumer = confluent_kafka.Consumer(KAFKA_OPTIONS | {"group.id": self.name, "auto.offset.reset": "earliest"})
        consumer.subscribe([self.topic])
        while True:
            message = consumer.poll()
            if message.error():
                self.errors.append(str(message.error()))
            else:
                self.received(message.key())


class Worker(Reader):
    def work(self):
        # A message whose response is lost waits for its lease, which must therefore be shorter than the targets.
        connect().worker(self.topic, lease=5).run(lambda message: self.received(message.key))


class Replay(Reader):
    def work(self):
        with connect() as client, client.replay(self.topic) as records:
            for record in records:
                self.received(record.key)
