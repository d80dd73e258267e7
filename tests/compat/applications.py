"""Kafka and native clients that keep running while a test changes the cluster.

RATE is the number of records per second of each producer.
"""

import os
import subprocess
import threading
import time
from collections import Counter

import confluent_kafka as ck
from secured import PATIENCE, password_login, wait_for

RATE = int(os.environ.get("RATE", "50"))


class Application:
    """Writes numbers and reads them in a group. Its user, topic and group have the same name."""

    def __init__(self, servers):
        self.servers, self.sent, self.read = servers, 0, set()
        self.errors, self.threads = [], []
        self.stopping = threading.Event()
        self.sent_at, self.longest_delay = {}, 0

    def __str__(self):
        return f"{self.name}: sent {self.sent}, read {len(self.read)}, errors {dict(Counter(self.errors))}"

    def background(self, work):
        self.threads.append(threading.Thread(target=work, daemon=True))
        self.threads[-1].start()

    def numbers(self):
        while not self.stopping.wait(1 / RATE):
            self.sent_at[self.sent] = time.monotonic()
            yield str(self.sent)
            self.sent += 1

    def receive(self, value):
        if sent_at := self.sent_at.pop(int(value), None):
            self.longest_delay = max(self.longest_delay, time.monotonic() - sent_at)
        self.read.add(int(value))

    def wait_for_error(self, *parts):
        wait_for(lambda: any(all(part in error for part in parts) for error in self.errors), self)

    def stop(self):
        """Stops after all numbers have been read."""
        self.stopping.set()
        self.threads[0].join(PATIENCE)
        wait_for(lambda: self.read == set(range(self.sent)), self)
        self.check_success()
        self.close()
        self.stopping.clear()

    def close(self):
        self.stopping.set()
        self.disconnect()
        while self.threads:
            self.threads.pop().join(PATIENCE)


class Kafka(Application):
    name = "kafka"

    def start(self, is_secured):
        settings = self.servers.kafka(self.name if is_secured else None)
        group = {"group.id": self.name, "auto.offset.reset": "earliest"}
        self.producer = ck.Producer({**settings, "enable.idempotence": True, "error_cb": self.reporter("producer")})
        self.consumer = ck.Consumer({**settings, **group, "error_cb": self.reporter("consumer")})
        self.is_reading, self.results, self.new_passwords = True, [], []
        self.background(self.produce)
        self.background(self.consume)

    def reporter(self, client):
        return lambda error: self.errors.append(f"{client}: {error.name()}")

    def produce(self):
        for number in self.numbers():
            self.producer.produce(self.name, number, number, on_delivery=lambda error, _: self.results.append(error))
            self.producer.poll(0)
        self.producer.flush(PATIENCE)

    def consume(self):
        self.consumer.subscribe([self.name])
        while self.is_reading:
            # A call from another thread would block for as long as this one polls.
            if self.new_passwords:
                self.consumer.set_sasl_credentials(self.name, self.new_passwords.pop())
            if (message := self.consumer.poll(0.1)) is None:
                continue
            if message.error():
                self.reporter("consumer")(message.error())
            else:
                self.receive(message.value())
        self.consumer.close()

    def check_success(self):
        assert not any(self.results) and len(self.producer) == 0, str(self)
        self.producer = None

    def disconnect(self):
        self.is_reading = False


class Native(Application):
    name = "native"
    producer = consumer = None

    def start(self, is_secured):
        self.login = password_login(self.name) if is_secured else ""
        self.producer = self.spawn("produce --json --key-separator :", stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
        self.background(self.produce)
        self.follow(self.producer.stderr, lambda line: self.errors.append(f"producer: {line}"))
        self.start_consumer()

    def start_consumer(self):
        line = f"consume --group {self.name} --offset first --follow --quiet"
        self.consumer = self.spawn(line, stdout=subprocess.PIPE)
        self.follow(self.consumer.stdout, self.receive)
        self.follow(self.consumer.stderr, lambda line: self.errors.append(f"consumer: {line}"))

    def spawn(self, line, **pipes):
        return self.servers.spawn(f"{line} {self.name} {self.login}", stderr=subprocess.PIPE, **pipes)

    def follow(self, pipe, handle):
        def work():
            for line in pipe:
                handle(line.strip())

        self.background(work)

    def produce(self):
        with self.producer.stdin as lines:
            for number in self.numbers():
                print(f"{number}:{number}", file=lines, flush=True)

    def check_success(self):
        assert (self.producer.wait(PATIENCE), self.consumer.poll()) == (0, None), str(self)

    def disconnect(self):
        for process in filter(None, [self.producer, self.consumer]):
            process.terminate()
            process.wait(PATIENCE)
