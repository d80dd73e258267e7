"""Measures a secured cluster. Each test runs only if the variable with its size is set.

Use an optimized program and an idle machine: see docs/kafka-tests.md.
"""

import asyncio
import base64
import contextlib
import functools
import hashlib
import hmac
import multiprocessing
import os
import random
import re
import resource
import shutil
import ssl
import struct
import time
from pathlib import Path

import confluent_kafka as ck
import pytest
from secured import HOST, KAFKA, PATIENCE, Servers, wait_for

# The clients share the machine with the servers, so they save the work of verifying them.
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE
SASL_HANDSHAKE, SASL_AUTHENTICATE = 17, 36
# All clients have the same address.
UNLIMITED = "--connections-per-address 0"
salted_password = functools.cache(hashlib.pbkdf2_hmac)


def size(variable):
    if variable not in os.environ:
        pytest.skip(f"{variable} is not set")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    return int(os.environ[variable])


def cpu_seconds(servers, nodes):
    stats = [Path(f"/proc/{servers.processes[node].pid}/stat").read_text().split() for node in nodes]
    return sum(int(it[13]) + int(it[14]) for it in stats) / os.sysconf("SC_CLK_TCK")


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


async def log_in(port, password):
    """Connects with TLS, and logs in as admin with SCRAM-SHA-512."""
    reader, writer = await asyncio.open_connection(HOST, port, ssl=TLS)

    async def call(api, version, length, text):
        frame = struct.pack(f">hhih{length}", api, version, 1, 0, len(text)) + text
        writer.write(struct.pack(">i", len(frame)) + frame)
        response = await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))
        assert response[4:6] == b"\0\0", response
        return response[12:]

    await call(SASL_HANDSHAKE, 1, "h", b"SCRAM-SHA-512")
    first = b"n=admin,r=" + os.urandom(16).hex().encode()
    challenge = await call(SASL_AUTHENTICATE, 0, "i", b"n,," + first)
    nonce, salt, iterations = (it[2:] for it in challenge.split(b","))
    salted = salted_password("sha512", password.encode(), base64.b64decode(salt), int(iterations))
    key, last = hmac.digest(salted, b"Client Key", "sha512"), b"c=biws,r=" + nonce
    signature = hmac.digest(hashlib.sha512(key).digest(), b",".join([first, challenge, last]), "sha512")
    proof = bytes(a ^ b for a, b in zip(key, signature))
    await call(SASL_AUTHENTICATE, 0, "i", last + b",p=" + base64.b64encode(proof))
    return reader, writer


def test_handshakes_per_second(tmp_path):
    count = size("HANDSHAKES")

    async def connect():
        _, writer = await log_in(servers.port(1, KAFKA), password)
        writer.transport.abort()

    with Servers(tmp_path, 1, UNLIMITED) as servers:
        password = servers.start_secured().read("admin.password")
        started, before = time.monotonic(), cpu_seconds(servers, [1])
        asyncio.run(asyncio.wait_for(repeat(count, connect), 10 * PATIENCE))
        rate, cpu = count / (time.monotonic() - started), (cpu_seconds(servers, [1]) - before) / count
    print(f"\nTLS and SCRAM: {rate:.0f} per second from one client thread, {cpu * 1000:.2f} ms of server CPU each")


def test_clients_reconnect_at_once_after_their_node_is_killed(tmp_path):
    count, failures, delays = size("RECONNECTS"), [], []

    async def reconnect(reader, killed):
        with contextlib.suppress(OSError):
            await reader.read()
        while True:
            try:
                _, writer = await log_in(servers.port(random.choice([1, 2]), KAFKA), password)
                delays.append(time.monotonic() - killed)
                return writer
            except (OSError, EOFError) as error:
                failures.append(error)
                await asyncio.sleep(random.uniform(0.1, 1))

    async def scenario():
        connections = await repeat(count, lambda: log_in(servers.port(3, KAFKA), password))
        killed, before = time.monotonic(), cpu_seconds(servers, [1, 2])
        servers.processes[3].kill()
        for writer in await asyncio.gather(*(reconnect(reader, killed) for reader, _ in connections)):
            writer.transport.abort()
        return cpu_seconds(servers, [1, 2]) - before

    with Servers(tmp_path, 3, UNLIMITED) as servers:
        password = servers.start_secured().read("admin.password")
        cpu = asyncio.run(asyncio.wait_for(scenario(), 5 * PATIENCE))
    print(f"\n{count} clients reconnected: {percentiles(delays)}; {len(failures)} retries; {cpu:.1f} s of server CPU")


@pytest.mark.parametrize("claimed, kib_each", [(100_000_000, 0), (60_000, 48)])
def test_unauthenticated_connections_use_little_memory(tmp_path, claimed, kib_each):
    """The node rejects the large frame at once, and waits for the rest of the small one."""
    count, open_now, open_counts = size("STRANGERS"), set(), []

    def memory_kib(name):
        return int(re.search(rf"{name}:\s*(\d+)", Path(f"/proc/{servers.processes[1].pid}/status").read_text())[1])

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
        before = memory_kib("VmRSS")
        asyncio.run(asyncio.wait_for(scenario(), 5 * PATIENCE))
        growth, most = memory_kib("VmHWM") - before, max(open_counts)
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
