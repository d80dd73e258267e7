"""Runs one case on a connection of its own, and notes what the broker answers."""

import http.client
import json
import time
import uuid
from contextlib import closing, suppress

import pika
from pika.exceptions import AMQPError, ChannelClosedByBroker, ConnectionClosedByBroker, NackError, UnroutableError

PATIENCE = 20


class Stage:
    """A channel, and unused names for the queues `q` and `dead` and the exchanges `x` and `y`."""

    def __init__(self, address, management, exclusive):
        self.management = management
        self.address, self.exclusive, self.prefix, self.connections = address, exclusive, uuid.uuid4().hex, []
        self.q, self.dead, self.x, self.y = (f"{self.prefix}{name}" for name in ["q", "dead", "x", "y"])
        self.channel, self.confirming = self.connect(), None

    def __getattr__(self, name):
        return getattr(self.channel, name)

    def connect(self, host="%2F"):
        self.connections.append(pika.BlockingConnection(pika.URLParameters(f"amqp://{self.address}/{host}")))
        return self.connections[-1].channel()

    def http(self, method, path, body=None):
        """Returns the status and the JSON of a call of the management API. The login is that of `guest`."""
        headers = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q=", "Content-Type": "application/json"}
        with closing(http.client.HTTPConnection(self.management, timeout=PATIENCE)) as connection:
            connection.request(method, f"/api/{path}", None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read() or "null")

    def declare(self, name=None, auto_delete=False, **arguments):
        """The arguments lack their prefix `x-`."""
        arguments = {"x-" + key.replace("_", "-"): value for key, value in arguments.items()}
        return self.queue_declare(name or self.q, durable=True, exclusive=self.exclusive, auto_delete=auto_delete, arguments=arguments).method.message_count

    def with_dead_letters(self, **arguments):
        self.declare(self.dead)
        self.declare(dead_letter_exchange="", dead_letter_routing_key=self.dead, **arguments)

    def send(self, bodies, exchange="", key=None, **properties):
        """Returns `a` for each confirmed message, `n` for a refused one, and `r` for a returned one."""
        if not self.confirming:
            self.confirming = self.connection.channel()
            self.confirming.confirm_delivery()
        answers = ""
        for body in bodies:
            try:
                self.confirming.basic_publish(exchange, self.q if key is None else key, body, pika.BasicProperties(**properties), mandatory=True)
                answers += "a"
            except (NackError, UnroutableError) as error:
                answers += "n" if isinstance(error, NackError) else "r"
        return answers

    def raw(self, method):
        """Sends a method that pika's interface does not offer."""
        self.channel._impl._send_method(method)

    def counts(self, name=None):
        declared = self.queue_declare(name or self.q, passive=True).method
        return declared.message_count, declared.consumer_count

    def get(self, count=1):
        all_ = [self.basic_get(self.q) for _ in range(count)]
        return [it and (it.delivery_tag, it.redelivered, it.message_count, body) for it, _, body in all_]

    def drain(self):
        return list(iter(lambda: self.basic_get(self.q, auto_ack=True)[2], None))

    def consume(self, name=None, channel=None, **options):
        """Returns a list that receives the method, properties and body of each delivery."""
        received = []
        (channel or self.channel).basic_consume(name or self.q, lambda _, *delivery: received.append(delivery), **options)
        return received

    def until(self, condition):
        deadline = time.monotonic() + PATIENCE
        while not condition():
            assert time.monotonic() < deadline
            self.connection.process_data_events(0.01)

    def bodies(self, count, *consumers):
        self.until(lambda: sum(map(len, consumers)) >= count)
        return [[body for _, _, body in consumer] for consumer in consumers]

    def dead_letters(self, count):
        received = self.consume(self.dead, auto_ack=True)
        self.bodies(count, received)
        return [
            (body, it.routing_key, got.expiration, got.headers["x-first-death-reason"], [death | {"time": 0} for death in got.headers["x-death"]])
            for it, got, body in received
        ]


def run(case, addresses, exclusive):
    """Returns the result of a case, or the code with which its channel or connection was closed."""
    stage = Stage(*addresses, exclusive)
    try:
        result = case(stage)
        # The error of a method without a reply arrives before this reply.
        stage.exchange_declare("amq.direct", passive=True)
    except (ChannelClosedByBroker, ConnectionClosedByBroker) as error:
        result = f"{'channel' if isinstance(error, ChannelClosedByBroker) else 'connection'} {error.reply_code}"
    finally:
        for connection in stage.connections:
            with suppress(AMQPError):
                connection.close()
    text = json.dumps(result, sort_keys=True, default=lambda it: it.decode() if isinstance(it, bytes) else vars(it.method))
    return text.replace(stage.prefix, "")
