"""The faults and their targets."""

import math
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from . import network
from .clients import KafkaWriter, Replay, SdkWriter
from .nodes import MIB, command, findings, wait
from .trial import PATIENCE, QUEUE_PARTITIONS

MB = 1_000_000
LARGE_RECORD = 250_000
SMALLEST_SEGMENT = 64 * 1024
FOREVER = 3600
# A client is back when it has this share of its former rate in every later window.
RATE_SHARE = 0.8
WINDOW_SECONDS = 3
RETENTION_MIB = 8
RETENTION_MARGIN_MIB = 128
MAPPINGS = 10_000
CUT_OFF = "cannot be reached", "gets no metadata"


def catch_up(trial):
    """a node returns to 1 GB of backlog behind 20 MB/s, while 5 MB/s are written"""
    node = trial.victim
    backlog = 1000 * MB * trial.options.bytes
    link = 20 * MB * trial.options.rates
    written = link / 4

    def stored():
        # The records of the partitions that the node leads do not pass the link.
        return node.metric("log_append_bytes_total") - node.metric("produce_bytes_total")

    trial.start(written)
    before = trial.observe(20 * trial.options.seconds)
    node.stop()
    trial.write(KafkaWriter, "backlog", size=LARGE_RECORD, count=backlog // LARGE_RECORD, window=64).join()
    trial.settle()
    missed = backlog + written * (time.monotonic() - before[1])
    with network.limited(node.id, link):
        trial.event(f"node {node.id} returns to {missed / MB:.0f} MB behind {link / MB:g} MB/s")
        returned = time.monotonic()
        node.start()
        # The link is idle while the node opens its logs.
        assert wait(lambda: network.sent_bytes() > MB, PATIENCE), "the node receives nothing"
        start = time.monotonic()
        sent_before = network.sent_bytes()
        patience = 10 + round(2 * missed / (link - written))
        has_caught_up = wait(lambda: node.is_ready() and stored() >= missed, patience)
        end = time.monotonic()
        sent = network.sent_bytes()
        kept = stored()
    trial.at_most("seconds to catch up", end - start if has_caught_up else math.inf, patience)
    trial.at_most(f"bytes sent for each byte stored ({sent / MB:.0f} and {kept / MB:.0f} MB)", sent / max(kept, 1), 1.1)
    trial.at_least("share of the link that was used", (sent - sent_before) / (end - start) / link, 0.8)
    trial.settle()
    for producer in trial.producers:
        former = trial.p99_ms(producer, *before)
        trial.at_most(f"{producer.name}: p99 in ms, formerly {former:.0f}", trial.p99_ms(producer, returned, end), round(3 * former))


def seconds_to_recover(client, former_rate, start, end):
    recovered = math.inf
    for second in reversed(range(int(end - start) - WINDOW_SECONDS + 1)):
        if client.rate(start + second, start + second + WINDOW_SECONDS) < RATE_SHARE * former_rate:
            break
        recovered = second
    return recovered


def step_aside(trial, fault, causes, seconds=10, burst_bytes=0):
    """Judges the clients and `doctor` while a fault of one node lasts."""
    node = trial.victim
    trial.start(2 * MB * trial.options.rates)
    before = trial.observe(2 * WINDOW_SECONDS)

    def led():
        return [it.id for it in trial.admin.describe_topic("events").partitions if it.leader == node.id]

    assert wait(led, PATIENCE), "the node leads nothing"
    partitions = led()
    # A client that waits for each acknowledgement talks to no other node meanwhile.
    waiting = trial.write(KafkaWriter, "waiting-producer", partitions=partitions[:1], size=100, pace=5, window=1)
    assert wait(lambda: waiting.places, PATIENCE), trial.errors()
    trial.event(f"the fault starts on node {node.id}, which leads {len(partitions)} partitions")
    with fault, ThreadPoolExecutor() as threads:
        # This changes the metadata, which the sick node may miss.
        creation = threads.submit(command, "topic create later --replicas 2", 2 * seconds)
        if burst_bytes:
            trial.write(KafkaWriter, "burst", partitions=partitions[:1], size=LARGE_RECORD, count=burst_bytes // LARGE_RECORD)
        start, _ = trial.observe(seconds)
        doctor = threads.submit(findings, 30)
        trial.write(SdkWriter, "newcomer", "jobs", QUEUE_PARTITIONS, size=100, count=len(QUEUE_PARTITIONS))
        is_ready = node.is_ready()
        _, end = trial.observe(2 * WINDOW_SECONDS)
        for client in trial.clients:
            trial.at_most(f"{client.name}: seconds until its former rate", seconds_to_recover(client, client.rate(*before), start, end), seconds)
            # The rate would hide a few partitions that stay stuck.
            longest = max(trial.delays(client, start, end, unfinished_at=end), default=math.inf)
            trial.at_most(f"{client.name}: longest wait of a record, seconds", longest, seconds)
        trial.at_least(f"{waiting.name}: records per second", waiting.rate(start + seconds, end), RATE_SHARE * waiting.pace)
        for writer in trial.writers[trial.writers.index(waiting) + 1 :]:
            trial.at_least(f"{writer.name}: acknowledged records", len(writer.places), writer.count)
        created = creation.result()
        trial.at_least("topics created during the fault", int(bool(created and created.returncode == 0)), 1)
        if created and created.returncode:
            trial.event(created.stderr)
        trial.admin.create_topic("elsewhere", partitions=6, replication_factor=2)
        # Only a node with a replica describes a partition's leader, so a write shows that it has one.
        probe = SdkWriter("probe", "elsewhere", range(6), size=100, count=6)
        probe.start()
        probe.join(seconds)
        trial.at_least("new partitions that accept a record", len(probe.places), 6)
        trial.at_most("new replicas on the sick node", sum(node.id in it.replicas for it in trial.admin.describe_topic("elsewhere").partitions), 0)
        trial.judge("the sick node is ready", "yes" if is_ready else "no", "no", not is_ready)
        found = doctor.result()
    sick = [(subject, line) for check, subject, line in found if check == "node-sick"]
    is_named = any(subject == node.id and cause in line for subject, line in sick for cause in causes)
    trial.judge("doctor names the node and the cause", "yes" if is_named else "no", " or ".join(causes), is_named)
    trial.at_most("other nodes that doctor calls sick", len({subject for subject, _ in sick} - {node.id}), 0)
    for check, line in {check: line for check, _, line in found}.items():
        trial.event(f"doctor: {check}: {line}")


def disk_hangs(trial):
    """a node's syncs hang"""
    # A leader commits through its followers, until the unsynced records fill its memory for a partition.
    step_aside(trial, trial.victim.syncs_delayed(FOREVER), ["disk hangs"], burst_bytes=60 * MB)


def disk_slow(trial):
    """a node's syncs take 500 ms"""
    step_aside(trial, trial.victim.syncs_delayed(0.5), ["disk is slow"], seconds=30)


def disk_dead(trial):
    """a sync hangs for two minutes, which must stop the node"""
    node = trial.victim
    trial.start(2 * MB * trial.options.rates)
    limit = 150
    with node.syncs_delayed(FOREVER):
        start = time.monotonic()
        has_ended = wait(lambda: not node.is_running(), limit)
        trial.at_most("seconds until the node has ended", time.monotonic() - start if has_ended else math.inf, limit)
    if has_ended:
        trial.judge("its exit code", node.process.returncode, "not 0", node.process.returncode != 0)
        node.start()


def port_refuses(trial):
    """a node's peer port refuses connections, while its outgoing ones work"""
    step_aside(trial, trial.victim.behind_proxy().refusing(), CUT_OFF)


def drops_in(trial):
    """the packets from the other nodes to one node are dropped"""
    step_aside(trial, network.dropped(network.ALL_NODES, trial.victim.host), CUT_OFF)


def drops_out(trial):
    """the packets from one node to the others are dropped"""
    step_aside(trial, network.dropped(trial.victim.host, network.ALL_NODES), CUT_OFF)


def slow_follower(trial):
    """a follower receives half of 14 MB/s for two minutes"""
    written = 14 * MB * trial.options.rates
    trial.start()
    trial.create_topic("short", 1, {"retention.bytes": f"{RETENTION_MIB}MiB", "segment.bytes": "1MiB"})
    topic = trial.topic_id("short")
    partition = trial.admin.describe_topic("short").partitions[0]
    follower = next(it for it in reversed(partition.replicas) if it != partition.leader)
    others = [node for node in trial.nodes if node.id != follower]
    peak = 0
    with network.limited(follower, written / 2):
        trial.event(f"node {follower} follows node {partition.leader} at {written / 2 / MB:g} MB/s")
        writer = trial.write(KafkaWriter, "stream", "short", [0], size=LARGE_RECORD, pace=written / LARGE_RECORD, window=64)
        start = time.monotonic()
        while (end := time.monotonic()) < start + 120 * trial.options.seconds:
            time.sleep(1)
            peak = max(peak, *(sum(node.segment_sizes(topic)) for node in others))
        writer.stop()
    assert peak, "no segments were found"
    trial.at_least("share of the offered rate that was written", writer.rate(start, end) / writer.pace, RATE_SHARE)
    trial.at_most(f"largest log of a healthy node, with a retention of {RETENTION_MIB} MiB", peak // MIB, RETENTION_MIB + RETENTION_MARGIN_MIB)
    # No trim may overtake the final read. Trims remove whole segments, so they can leave less than the retention.
    trial.admin.alter_topic("short", {"retention.bytes": None})
    writer.join(PATIENCE)
    trial.expired = set(list(writer.sent_at)[: -(RETENTION_MIB // 2 * MIB // LARGE_RECORD)])


def overload(trial):
    """clients offer three times what the cluster can take"""
    size = 32 * 1024

    def throughput(window_mib, seconds, offered=math.inf):
        options = {"size": size, "pace": offered * MB / size / 2, "window": window_mib * MIB / size / 2}
        writers = [trial.write(kind, f"flood-{len(trial.writers)}", **options) for kind in (SdkWriter, KafkaWriter)]
        assert wait(lambda: all(it.places for it in writers), PATIENCE), trial.errors()
        period = trial.observe(seconds * trial.options.seconds)
        for writer in writers:
            writer.stop()
        for writer in writers:
            writer.join(PATIENCE)
        trial.settle()
        rate = sum(it.rate(*period) for it in writers) * size / MB
        trial.note(f"MB/s with at most {window_mib:g} MiB in flight", rate)
        return rate

    trial.start()
    elections = trial.elections()
    best = max(throughput(mib, seconds=5) for mib in (16, 64, 256))
    overloaded = throughput(512 * trial.options.bytes, seconds=20, offered=3 * best)
    trial.at_least(f"share of the best throughput, while {3 * best:.0f} MB/s are offered", overloaded / best, 0.8)
    trial.at_most("elections", trial.elections() - elections, 0)


def busy_cores(trial):
    """eight busy processes share the cluster's cores"""
    trial.start(5 * MB * trial.options.rates)
    elections = trial.elections()
    busy = [subprocess.Popen(["sh", "-c", "while :; do :; done"]) for _ in range(8)]
    period = trial.observe(30 * trial.options.seconds)
    for process in busy:
        process.kill()
    trial.settle()
    trial.at_most("elections", trial.elections() - elections, 0)
    for client in trial.clients:
        trial.note(f"{client.name}: p99 in ms", trial.p99_ms(client, *period))


def replay(trial):
    """40,000 segments are replayed while they are written"""
    segments = int(40_000 * trial.options.bytes)
    trial.start(config={"segment.bytes": str(SMALLEST_SEGMENT)})
    topic = trial.topic_id("events")
    # With a larger window, more records would share an entry, and so a segment.
    writer = trial.write(KafkaWriter, "segments", size=SMALLEST_SEGMENT, window=max(1, trial.options.partitions // 4))
    peak = 0

    def sample():
        nonlocal peak
        assert writer.is_alive(), trial.errors()
        time.sleep(1)
        peak = max(peak, *(node.mappings() for node in trial.nodes))

    for goal in segments // 2, segments:
        while len(writer.places) < goal or len(trial.victim.segment_sizes(topic)) < goal:
            sample()
        reader = Replay("replay", "events")
        reader.start()
        while reader.is_alive():
            sample()
        assert not reader.errors, reader.errors
        trial.at_least("replayed records", len(reader.finished_at), goal)
    trial.note("segments of a node", len(trial.victim.segment_sizes(topic)))
    trial.at_most("most mappings of a node", peak, MAPPINGS)


ALL = catch_up, disk_hangs, disk_slow, disk_dead, port_refuses, drops_in, drops_out, slow_follower, overload, busy_cores, replay
CASES = {case.__name__.replace("_", "-"): case for case in ALL}
