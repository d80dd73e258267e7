"""What all cases share: the cluster, its steady load, the final checks and the report."""

import json
import math
import time

from .clients import KafkaGroup, KafkaWriter, SdkGroup, SdkWriter, Worker, connect
from .nodes import IDS, Node, command, wait

# The time for a step that has no target.
PATIENCE = 120
QUEUE_PARTITIONS = range(6)


class Trial:
    def __init__(self, options, data, logs):
        self.options = options
        self.nodes = [Node(number, data, logs, options.memory) for number in IDS]
        self.victim = self.nodes[options.victim - 1]
        self.writers = []
        # The keys of the records that retention may have deleted.
        self.expired = set()
        self.has_passed = True

    def note(self, what, figure, target="", verdict=""):
        if isinstance(figure, float):
            figure = "never" if figure == math.inf else f"{figure:.2f}"
        print(f"  {verdict:7}{what:62}{figure:>9}  {target}".rstrip(), flush=True)

    def event(self, text):
        """Prints a step with the time that the nodes' logs use."""
        print(f"  {time.strftime('%H:%M:%S', time.gmtime())} {text}", flush=True)

    def judge(self, what, figure, target, is_met):
        self.has_passed &= is_met
        self.note(what, figure, target, "ok" if is_met else "MISSED")

    def at_most(self, what, figure, limit):
        self.judge(what, figure, f"at most {limit:g}", figure <= limit)

    def at_least(self, what, figure, limit):
        self.judge(what, figure, f"at least {limit:g}", figure >= limit)

    def start(self, bytes_per_second=100_000, config=None):
        """Starts the nodes and the steady load. Returns when all clients keep up with it."""
        for node in self.nodes:
            node.start()
        assert wait(self.is_ready, PATIENCE), "the nodes did not start"
        self.client = connect()
        self.admin = self.client.admin
        self.create_topic("events", self.options.partitions, config)
        self.create_topic("jobs", len(QUEUE_PARTITIONS))
        self.admin.create_queue("jobs", "jobs", config={"start": "earliest"})
        pace = self.options.pace
        size = bytes_per_second / 2 / pace
        self.producers = [
            self.write(SdkWriter, "sdk-producer", size=size, pace=pace),
            self.write(KafkaWriter, "kafka-producer", size=size, pace=pace),
            self.write(SdkWriter, "job-producer", "jobs", QUEUE_PARTITIONS, size=100, pace=pace / 2),
        ]
        self.readers = [SdkGroup("sdk-group", "events"), KafkaGroup("kafka-group", "events"), Worker("worker", "jobs")]
        for reader in self.readers:
            reader.start()
        self.clients = self.producers + self.readers
        assert wait(lambda: all(len(it.sent_at) > len(it.partitions) for it in self.producers), PATIENCE), self.errors()
        self.settle()
        self.event("the load is steady")

    def create_topic(self, name, partitions, config=None):
        self.admin.create_topic(name, partitions=partitions, replication_factor=3, config=config)
        assert wait(lambda: all(it.leader for it in self.admin.describe_topic(name).partitions), PATIENCE), f"{name} lacks leaders"

    def topic_id(self, name):
        return json.loads(command(f"topic describe {name} --json", PATIENCE).stdout)["id"]

    def write(self, kind, name, topic="events", partitions=None, **options):
        writer = kind(name, topic, partitions or range(self.options.partitions), **options)
        self.writers.append(writer)
        writer.start()
        return writer

    def settle(self):
        def keeps_up(client):
            return client.finished_at and math.inf not in self.delays(client, 0, time.monotonic() - 1)

        assert wait(lambda: all(map(keeps_up, self.clients)), PATIENCE), f"the clients do not keep up: {self.errors()}"

    def is_ready(self):
        return all(node.is_ready() for node in self.nodes)

    def errors(self):
        return [f"{it.name}: {error}" for it in self.writers + self.readers for error in it.errors]

    def elections(self):
        return int(sum(node.metric("elections_total") for node in self.nodes))

    def observe(self, seconds):
        """Lets the clients run. Returns the start and the end of that time."""
        start = time.monotonic()
        time.sleep(seconds)
        return start, time.monotonic()

    def delays(self, client, start, end, unfinished_at=math.inf):
        """Returns how long a client took for each steady record that was due in a period, sorted."""
        sources = [client] if client in self.producers else [it for it in self.producers if it.topic == client.topic]
        return sorted(client.finished_at.get(key, unfinished_at) - at for it in sources for key, at in it.sent_at.copy().items() if start <= at < end)

    def p99_ms(self, client, start, end):
        delays = self.delays(client, start, end)
        return 1000 * delays[len(delays) * 99 // 100] if delays else math.inf

    def finish(self):
        """Checks the records after the fault has ended."""
        # A busy disk of the machine slows all nodes, and then causes most misses.
        syncs = [node.metric("log_sync_seconds_sum") / max(1, node.metric("log_sync_seconds_count")) for node in self.nodes if node is not self.victim]
        self.note("mean sync of a healthy node, ms", 1000 * max(syncs))
        self.event("checking the records")
        for writer in self.writers:
            writer.stop()
        wait(lambda: not any(it.is_alive() for it in self.writers) and not self._unread() and self.is_ready(), PATIENCE)
        self.at_least("nodes that are ready again", sum(node.is_ready() for node in self.nodes), len(IDS))
        self.at_most("records without an acknowledgement", sum(len(it.sent_at) - len(it.places) for it in self.writers), 0)
        self.at_most("records that a group or the worker did not receive", self._unread(), 0)
        self.at_most("errors of clients", len(self.errors()), 0)
        for error in sorted(set(self.errors())):
            self.event(error)
        for topic in sorted({it.topic for it in self.writers}):
            self._compare(topic)

    def _unread(self):
        pairs = [(writer, reader) for writer in self.writers for reader in self.readers if writer.topic == reader.topic]
        return sum(len(set(writer.places) - set(reader.finished_at)) for writer, reader in pairs)

    def _compare(self, topic):
        writers = {it.name: it for it in self.writers if it.topic == topic}
        missing = {(key, *place) for it in writers.values() for key, place in it.places.copy().items()}
        acknowledged = len(missing)
        last = {}
        wrong = 0
        with self.client.replay(topic) as records:
            for record in records.records(timeout=PATIENCE):
                name, digits = record.key.decode().split()
                number = int(digits)
                wrong += number <= last.get((name, record.partition), -1) or record.value != writers[name].value(number)
                last[name, record.partition] = number
                missing.discard((record.key, record.partition, record.offset))
        lost = [key for key, _, _ in missing if key not in self.expired]
        self.at_most(f"{topic}: lost of {acknowledged} acknowledged records", len(lost), 0)
        self.at_most(f"{topic}: changed, repeated or reordered records", wrong, 0)

    def check_memory(self):
        for node in self.nodes:
            self.at_most(f"node {node.id}: peak of anonymous memory and page tables, MiB", node.peak_mib, self.options.memory * 6 // 5)
