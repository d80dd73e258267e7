"""Measures the time from starting one node to the first record that a consumer group reads."""

import statistics
import tempfile
import time
from pathlib import Path

import systems
from processes import cpu_seconds, rss_anon_mb, wait_for_port

TOPIC = "first"
TIMEOUT_SECONDS = 120

# Short delays between retries, so that the result shows the server and not the client's timers.
CLIENT = {"reconnect.backoff.ms": 10, "reconnect.backoff.max.ms": 10, "retry.backoff.ms": 10,
          "retry.backoff.max.ms": 10, "topic.metadata.refresh.fast.interval.ms": 10,
          "log_level": 0}


def run(args):
    data = args.cache.resolve() / "data"
    data.mkdir(parents=True, exist_ok=True)
    results = {"duramen-kafka": [], "kafka": []}
    for _ in range(args.repeat):
        for name, runs in results.items():
            with tempfile.TemporaryDirectory(dir=data, prefix="run-") as directory:
                runs.append(measure(systems.cluster(name, 1, Path(directory), args)))
    print("| system | accepts connections | first record acknowledged | first record consumed "
          "| server CPU | memory |\n|---|--:|--:|--:|--:|--:|")
    for name, runs in results.items():
        *seconds, memory = map(statistics.median, zip(*runs))
        cells = " | ".join(f"{value:.2f} s" for value in seconds)
        print(f"| {systems.SYSTEMS[name].name.split(',')[0]} | {cells} | {memory:.0f} MB |")


def measure(cluster):
    """Returns the figures of one start. Kafka's time includes formatting its empty directory."""
    try:
        from confluent_kafka import Consumer, Producer, admin
    except ImportError:
        raise RuntimeError("this measurement needs the Python package confluent-kafka") from None
    began = time.monotonic()
    with cluster:
        wait_for_port(cluster.addresses[0], TIMEOUT_SECONDS)
        listening = time.monotonic() - began
        settings = {**CLIENT, "bootstrap.servers": cluster.addresses[0]}
        client = admin.AdminClient(settings)
        client.create_topics([admin.NewTopic(TOPIC, 1, 1)])[TOPIC].result(TIMEOUT_SECONDS)
        producer = Producer(settings)
        producer.produce(TOPIC, b"first")
        producer.flush(TIMEOUT_SECONDS)
        acknowledged = time.monotonic() - began
        consumer = Consumer({**settings, "group.id": TOPIC, "auto.offset.reset": "earliest"})
        consumer.subscribe([TOPIC])
        record = consumer.poll(TIMEOUT_SECONDS)
        consumed = time.monotonic() - began
        consumer.close()
        if record is None or record.value() != b"first":
            raise RuntimeError(f"{cluster.system.name} did not deliver the record")
        [pid] = cluster.pids
        return listening, acknowledged, consumed, cpu_seconds(pid), rss_anon_mb(pid)
