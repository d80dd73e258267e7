"""Sends and receives messages with Confluent's Kafka client. It reads the topic as a log."""

import uuid

from confluent_kafka import Consumer, Producer


class Client:
    """A client of the topic `name`."""

    def __init__(self, address, name):
        self.settings, self.name = {"bootstrap.servers": address, "log_level": 0}, name
        # Duramen's other clients choose partitions like the Java client.
        self.producer = Producer({**self.settings, "enable.idempotence": True, "partitioner": "murmur2_random"})
        self.consumer = None

    def send(self, messages):
        ids, errors = [uuid.uuid4().hex for _ in messages], []
        for id, message in zip(ids, messages):
            headers = {**message["headers"], "message-id": id}
            self.producer.produce(
                self.name, message["body"], message["key"], headers=headers, on_delivery=lambda it, _: errors.append(it)
            )
        assert self.producer.flush(60) == 0 and not any(errors), errors
        return ids

    def receive(self, count_max):
        if self.consumer is None:
            self.consumer = Consumer({**self.settings, "group.id": self.name, "auto.offset.reset": "earliest"})
            self.consumer.subscribe([self.name])
        return [convert(it) for it in self.consumer.consume(count_max, 0.2) if not it.error()]

    def close(self):
        if self.consumer is not None:
            self.consumer.close()


def convert(record):
    headers = {name: value.decode(errors="replace") for name, value in record.headers() or []}
    key = record.key() and record.key().decode()
    return {"body": record.value(), "key": key, "id": headers.pop("message-id", None), "headers": headers}
