"""Measures what a tier costs producers, and the speed and memory of cold reads."""

import itertools
import os
import statistics
import threading
import time
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import duramen
from tier_servers import SEGMENT_BYTES, TOPIC, Cluster, Store, seaweed, standin, wait_for
from tier_steps import RECORD_BYTES, fill, records_in, say, step, value

# A partition may hold back this much until its interval ends.
OBJECT_BYTES = 64 << 20


def record_objects(cluster: Cluster, store: Store) -> dict[str, int]:
    return {key: size for key, size in store.objects(f"bench/{cluster.id}/").items() if "/catalog/" not in key}


def produce_once(options: Namespace, store: Store | None) -> tuple[float, float]:
    """Returns the seconds until all is acknowledged, and until the uploads have also caught up."""
    count = records_in(options.gigabytes)
    with closing(Cluster(options, store)) as cluster:
        # Both sides pay for deleting segments.
        cluster.create(options.partitions, *([] if cluster.store else [f"retention.bytes={SEGMENT_BYTES}"]))

        def backlog() -> int:
            return count * RECORD_BYTES - sum(record_objects(cluster, cluster.store).values()) if cluster.store else 0

        seconds = fill(cluster, count, options.partitions)
        end = time.monotonic()
        say(f"{count * RECORD_BYTES / 1e6 / seconds:.0f} MB/s " + (f"with a tier; {backlog() / 1e6:.0f} MB not yet uploaded" if store else "without a tier"))
        wait_for("the uploads", lambda: backlog() <= options.partitions * OBJECT_BYTES, 20)
        return seconds, seconds + time.monotonic() - end


def produce(options: Namespace) -> None:
    store, ratios = standin(), []
    for pair in range(options.pairs):
        with step(f"pair {pair + 1}"):
            times = {it: produce_once(options, it) for it in ([store, None] if pair % 2 else [None, store])}
            ratios.append([times[None][0] / it for it in times[store]])
            say("ratio {:.2f}; until the uploads have caught up {:.2f}".format(*ratios[-1]))
    if ratios:
        say("median ratio {:.2f}; until the uploads have caught up {:.2f} (goal: at least 0.8)".format(*map(statistics.median, zip(*ratios, strict=True))))


def restart(cluster: Cluster, store: Store) -> None:
    """Empties the nodes' caches."""
    for node in cluster.nodes.values():
        node.kill()
        node.variables["AWS_ENDPOINT_URL"] = store.url
        node.start()
    cluster.await_replicas()


def download_rate(store: Store, keys: list[str], streams: int) -> float:
    start = time.monotonic()
    with ThreadPoolExecutor(streams) as pool:
        return sum(pool.map(store.download, keys)) / 1e6 / (time.monotonic() - start)


def replay_rate(cluster: Cluster, count: int) -> float:
    """The nodes' caches hold only the end of the previous replay."""
    start = time.monotonic()
    offsets = cluster.run("consume", TOPIC, f"-n{count}", "--template={offset}").split()
    assert list(map(int, offsets)) == list(range(count))
    return count * RECORD_BYTES / 1e6 / (time.monotonic() - start)


def compare(name: str, options: Namespace, cluster: Cluster, store: Store, count: int) -> None:
    keys = [key for key, size in record_objects(cluster, store).items() if size >= RECORD_BYTES]
    runs = [(replay_rate(cluster, count), download_rate(store, keys, 1), download_rate(store, keys, 4)) for _ in range(options.pairs)]
    say("{}: replay {:.0f} MB/s, one download {:.0f}, four {:.0f}".format(name, *map(statistics.median, zip(*runs, strict=True))))
    if ratios := [rate / plain for rate, plain, _ in runs if plain]:
        say(f"{name}: ratio to one download {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}; goal: at least 0.8)")


def divide_cores(cluster: Cluster, store: Store) -> None:
    """Gives the store half of the cores, and the nodes and all readers the others."""
    cores = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, cores[len(cores) // 2 :])
    store.kill()
    store.start()
    os.sched_setaffinity(0, cores[: (len(cores) + 1) // 2])
    restart(cluster, store)


def crowd(cluster: Cluster, readers: int, count: int) -> None:
    share, together = count // readers, threading.Barrier(readers, timeout=60)

    def read(first: int) -> None:
        with duramen.connect(cluster.servers()) as client:
            together.wait()
            with client.consumer(TOPIC, start=first, buffer_bytes=2 << 20) as consumer:
                intact = [it.offset for it in itertools.islice(consumer.records(timeout=30), share) if it.value == value(it.offset)]
                assert intact == list(range(first, first + share)), f"the reader at {first} got {intact}"

    before = {node: node.mebibytes("VmRSS") for node in cluster.nodes.values()}
    for node in before:
        Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")  # Resets the peak.
    start = time.monotonic()
    with step("cold readers"), ThreadPoolExecutor(readers) as pool:
        list(pool.map(read, range(0, share * readers, share)))
        say(f"{readers} cold readers: {share * readers * RECORD_BYTES / 1e6 / (time.monotonic() - start):.0f} MB/s")
    say(f"added MiB of each node at its peak: {[round(node.mebibytes('VmHWM') - idle) for node, idle in before.items()]} (goal: at most 256)")


def replay(options: Namespace) -> None:
    store = seaweed(options)
    cluster = Cluster(options, store, disk_bytes=int((options.gigabytes + 1) * 1e9))
    cluster.create(1)
    fill(cluster, records_in(options.gigabytes), 1)
    cluster.await_trim()
    count = records_in(options.gigabytes) - (3 * SEGMENT_BYTES // RECORD_BYTES + 1 if cluster.store else 0)
    assert count >= options.readers, "too few records are cold: raise --gigabytes"
    os.sync()
    with step("direct replay"):
        compare("direct", options, cluster, store, count)
    with step("delayed replay"):
        restart(cluster, slow := standin(f"-forward={store.port}", f"-delay={options.delay_ms}ms"))
        compare(f"{options.delay_ms} ms added", options, cluster, slow, count)
    restart(cluster, store)
    crowd(cluster, options.readers, count)
    with step("replay with divided cores"):
        divide_cores(cluster, store)
        compare("divided cores", options, cluster, store, count)
