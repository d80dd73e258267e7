"""Measures a secured cluster. Each test runs only if the variable with its size is set.

Use an optimized program and an idle machine: see docs/internals/client-tests.md.
"""

import asyncio
import contextlib
import multiprocessing
import os
import shutil
import ssl
import struct
import subprocess
import time
from pathlib import Path

import confluent_kafka as ck
import pytest
from secured import HOST, KAFKA, PATIENCE, Servers, size, wait_for

# The clients share the machine with the servers, so they save the work of verifying them.
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE
# By default, asyncio allocates 256 KiB per connection, which takes longer than the handshake.
asyncio.sslproto.SSLProtocol.max_size = 4096
# All clients have the same address.
UNLIMITED = "--connections-per-address 0"


def percentiles(seconds):
    ordered = sorted(seconds)
    return ", ".join(f"p{it} {ordered[(len(ordered) - 1) * it // 100] * 1000:.1f} ms" for it in [50, 99, 100])


async def repeat(count, work):
    """Returns the results of many calls, of which 64 run at a time."""
    slots = asyncio.Semaphore(64)

    async def limited():
        async with slots:
            return await work()

    return await asyncio.gather(*(limited() for _ in range(count)))


def log_in(servers, count, nodes):
    """Starts the clients of go/logins."""
    program = servers.home / "logins"
    subprocess.run(["go", "build", "-o", program, "./logins"], cwd=Path(__file__).parent / "go", check=True)
    command = [program, str(count), *(f"{HOST}:{servers.port(node, KAFKA)}" for node in nodes)]
    return subprocess.Popen(command, env={"PASSWORD": servers.read("admin.password")}, stdout=subprocess.PIPE)


def test_handshakes_per_second(tmp_path):
    count = size("HANDSHAKES")
    with Servers(tmp_path, 1, UNLIMITED) as servers, log_in(servers.start_secured(), count, [1]) as clients:
        started, before = time.monotonic(), servers.cpu_seconds([1])
        assert clients.stdout.readline() == b"connected\n"
        rate, cpu = count / (time.monotonic() - started), (servers.cpu_seconds([1]) - before) / count
    print(f"\nTLS and SCRAM: {rate:.0f} per second, {cpu * 1000:.2f} ms of server CPU each")


def test_clients_reconnect_at_once_after_their_node_is_killed(tmp_path):
    count = size("RECONNECTS")
    with Servers(tmp_path, 3, UNLIMITED) as servers, log_in(servers.start_secured(), count, [3, 1, 2]) as clients:
        assert clients.stdout.readline() == b"connected\n"
        killed, before = time.monotonic(), servers.cpu_seconds([1, 2])
        servers.processes[3].kill()
        delays, retries = zip(*((time.monotonic() - killed, int(line)) for line in clients.stdout))
        cpu = servers.cpu_seconds([1, 2]) - before
    print(f"\n{len(delays)} clients reconnected: {percentiles(delays)}; {sum(retries)} retries; {cpu:.1f} s of server CPU")
    assert len(delays) == count


@pytest.mark.parametrize("claimed, kib_each", [(100_000_000, 0), (60_000, 48)])
def test_unauthenticated_connections_use_little_memory(tmp_path, claimed, kib_each):
    """The node rejects the large frame at once, and waits for the rest of the small one."""
    count, open_now, open_counts = size("STRANGERS"), set(), []

    async def wait_until_closed(reader, writer):
        with contextlib.suppress(OSError):
            assert await reader.read() == b""
        open_now.remove(writer)
        writer.transport.abort()

    async def claim():
        with contextlib.suppress(OSError):
            reader, writer = await asyncio.open_connection(HOST, servers.port(1, KAFKA), ssl=TLS)
            writer.write(struct.pack(">i", claimed) + bytes(1000))
            open_now.add(writer)
            open_counts.append(len(open_now))
            return asyncio.create_task(wait_until_closed(reader, writer))

    async def scenario():
        await asyncio.gather(*filter(None, await repeat(count, claim)))

    with Servers(tmp_path, 1, UNLIMITED) as servers:
        servers.start_secured()
        before = servers.memory_kib(1, "VmRSS")
        asyncio.run(asyncio.wait_for(scenario(), 5 * PATIENCE))
        growth, most = servers.memory_kib(1, "VmHWM") - before, max(open_counts)
        servers.run("user whoami")
    print(f"\n{len(open_counts)} of {count} connected and claimed {claimed} bytes, {most} at once: RSS +{growth} KiB")
    assert growth < (64 << 10) + most * kib_each


def flood(settings, stored):
    def count(error, message):
        stored.value += 0 if error else len(message)

    producer, value = ck.Producer({**settings, "queue.buffering.max.kbytes": 32_000}), os.urandom(50_000)
    while True:
        try:
            producer.produce("flood", value, on_delivery=count)
        except BufferError:
            producer.poll(0.01)


def latencies(settings, seconds):
    """Writes 200 records per second, without waiting for their acknowledgements."""
    producer, results = ck.Producer({**settings, "linger.ms": 0}), []
    producer.produce("calm", b"connect")
    assert producer.flush(PATIENCE) == 0
    started = time.monotonic()
    for number in range(1, 200 * seconds + 1):
        producer.produce("calm", bytes(1000), on_delivery=lambda error, it: results.append((error, it.latency())))
        while (left := started + number / 200 - time.monotonic()) > 0:
            producer.poll(max(left, 0.001))
    assert producer.flush(PATIENCE) == 0 and not any(error for error, _ in results)
    return [latency for _, latency in results]


def test_latency_beside_a_flood(tmp_path):
    seconds, quota, processes = size("FLOOD_SECONDS"), 2_000_000, multiprocessing.get_context("spawn")

    def beside_flood(title):
        stored = processes.RawValue("q")
        process = processes.Process(target=flood, args=(servers.kafka("flood"), stored))
        process.start()
        try:
            wait_for(lambda: stored.value > 2 * quota)
            started, before = time.monotonic(), stored.value
            measured = latencies(servers.kafka("calm"), seconds)
            rate = (stored.value - before) / (time.monotonic() - started)
        finally:
            process.kill()
            process.join()
        print(f"beside a flood {title} ({rate / 1e6:.1f} MB/s): {percentiles(measured)}")
        return rate

    with Servers(tmp_path, 3) as servers:
        servers.start_secured()
        for user in ["calm", "flood"]:
            servers.create_user(user)
            servers.create_topic(user)
        print(f"\nalone: {percentiles(latencies(servers.kafka('calm'), seconds))}")
        servers.run(f"quota set --for flood --produce-bytes {quota}")
        assert quota / 2 < beside_flood("with a quota") < 1.5 * quota
        servers.run("quota remove --for flood")
        beside_flood("without a quota")
    # The flood has written gigabytes.
    shutil.rmtree(tmp_path)
