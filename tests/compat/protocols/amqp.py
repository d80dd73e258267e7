"""Sends and receives messages with pika, at Duramen or at RabbitMQ."""

import time
import uuid

import pika

PREFETCH = 1000


class Client:
    """A client of the queue `name` at `address` (HOST:PORT). It connects again after an error."""

    def __init__(self, address, name):
        host, port = address.rsplit(":", 1)
        self.name, self.parameters = name, pika.ConnectionParameters(host, int(port), heartbeat=0)
        self.connection = None

    def _channel(self):
        if self.connection is None or not self.channel.is_open:
            self.close()
            self.connection = pika.BlockingConnection(self.parameters)
            self.channel = self.connection.channel()
            self.delivered, self.is_consuming = [], False
            self.published, self.unconfirmed, self.refused = 0, set(), 0
            # The blocking channel would wait for each confirm before it sends the next message.
            selected = []
            self.channel._impl.confirm_delivery(self._on_confirm, callback=self._then_wake(selected.append))
            self._wait(lambda: selected, 30)
        return self.channel

    def _then_wake(self, callback):
        def call(frame):
            callback(frame)
            self.connection.call_later(0, lambda: None)

        return call

    def _on_confirm(self, frame):
        tag = frame.method.delivery_tag
        self.unconfirmed -= {it for it in self.unconfirmed if it <= tag} if frame.method.multiple else {tag}
        self.refused += isinstance(frame.method, pika.spec.Basic.Nack)
        if not self.unconfirmed:
            self.connection.call_later(0, lambda: None)

    def _wait(self, condition, seconds):
        deadline = time.monotonic() + seconds
        while not condition() and self.channel.is_open and (left := deadline - time.monotonic()) > 0:
            self.connection.process_data_events(left)

    def create(self):
        """Creates a replicated queue."""
        self._channel().queue_declare(self.name, durable=True, arguments={"x-queue-type": "quorum"})

    def send(self, messages):
        """Returns the ids when all messages are confirmed."""
        channel, ids, self.refused = self._channel(), [], 0
        for message in messages:
            ids.append(message.get("id") or str(uuid.uuid4()))
            headers = dict(message.get("headers") or {})
            if message.get("key") is not None:
                headers["x-key"] = message["key"]
            self.published += 1
            self.unconfirmed.add(self.published)
            properties = pika.BasicProperties(message_id=ids[-1], headers=headers or None, delivery_mode=2)
            channel._impl.basic_publish("", self.name, message["body"], properties)
        self._wait(lambda: not self.unconfirmed, 60)
        if self.unconfirmed or self.refused:
            raise pika.exceptions.AMQPError("not all messages were confirmed")
        return ids

    def receive(self, count_max):
        channel = self._channel()
        if not self.is_consuming:
            channel.basic_qos(prefetch_count=PREFETCH)
            channel.basic_consume(self.name, lambda _, *delivery: self.delivered.append(delivery))
            self.is_consuming = True
        self._wait(lambda: self.delivered, 1)
        taken, self.delivered[:] = self.delivered[:count_max], self.delivered[count_max:]
        if taken:
            channel.basic_ack(taken[-1][0].delivery_tag, multiple=True)
        return [_message(properties, body) for _, properties, body in taken]

    def close(self):
        if self.connection is not None and self.connection.is_open:
            self.connection.close()


def _message(properties, body):
    headers = {name: value for name, value in (properties.headers or {}).items() if isinstance(value, str)}
    return dict(body=body, key=headers.pop("x-key", None), headers=headers, id=properties.message_id)
