"""Runs the measurements one after the other and writes their results."""

import argparse
import contextlib
import datetime
import json
import os
import platform
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import systems
import tables
import warmth
from processes import Watch, wait_for_quiet
from rows import DISTURBED_CORES, ROWS, Row, taken

# Free disk space that a measurement may need, with some margin.
FREE_GB = 14

# Additional time for preloading, flushing and starting a cluster.
PATIENCE_SECONDS = 240

DEFAULT_SYSTEMS = ["duramen", "duramen-kafka", "kafka", "nats", "rabbitmq"]
BASELINES = ["baseline", "baseline-kafka"]

NOT_ON_DISK = {"tmpfs", "ramfs"}

# What a measurement raises if a server or a client fails.
FAILURES = (OSError, RuntimeError, ValueError, subprocess.SubprocessError)


def run(args):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    args.cache = args.cache.resolve()
    args.duramen = args.duramen.resolve()
    if args.systems is None:
        args.systems = DEFAULT_SYSTEMS + (BASELINES if args.baseline else [])
    if set(args.systems) & set(BASELINES) and not args.baseline:
        raise RuntimeError("the systems baseline and baseline-kafka need --baseline")
    data = (args.dir or args.cache / "data").resolve()
    data.mkdir(parents=True, exist_ok=True)
    kind = file_system(data)
    if kind in NOT_ON_DISK:
        raise RuntimeError(f"{data} is not on a disk ({kind}): choose another --dir")
    results = {"runs": []}
    if args.append and args.out.exists():
        results = json.loads(args.out.read_text())
    results["about"] = about(args, data, kind)
    todo = [(row, [system for system in args.systems if applies(row, system)])
            for row in sorted(args.rows, key=lambda row: ROWS[row].nodes)]
    if not any(chosen for _, chosen in todo):
        raise RuntimeError("none of these systems supports any of these workloads")
    with Clusters(data, args) as clusters:
        for row, chosen in todo:
            for result in measure_row(row, chosen, clusters, args):
                results["runs"].append(result)
                args.out.write_text(json.dumps(results, indent=1) + "\n")
                print(f"{row} {result['system']} {result['repeat']}: {summary(result)}", flush=True)
    if args.page:
        args.page.write_text(tables.render(results))
    return 1 if any("failed" in result for result in results["runs"]) else 0


class Clusters(contextlib.ExitStack):
    """Starts a cluster for each measurement, but keeps those that take long to warm up."""

    def __init__(self, data, args):
        super().__init__()
        self.data, self.args, self.kept = data, args, {}

    @contextlib.contextmanager
    def start(self, system, nodes):
        with tempfile.TemporaryDirectory(dir=self.data, prefix="run-") as directory:
            with systems.cluster(system, nodes, Path(directory), self.args) as cluster:
                yield cluster

    def get(self, system, nodes):
        if any(cluster.nodes != nodes for cluster in self.kept.values()):
            self.stop_kept()
        if not is_kept(system):
            return self.start(system, nodes)
        if system not in self.kept:
            self.kept[system] = self.enter_context(self.start(system, nodes))
        return contextlib.nullcontext(self.kept[system])

    def stop_kept(self) -> None:
        self.close()
        self.kept.clear()

    def end_row(self, row: Row) -> None:
        """Deletes the row's data. If a cluster has failed, the next row gets new ones."""
        try:
            for cluster in self.kept.values():
                cluster.check()
                cluster.forget(row, self.args)
        except FAILURES as error:
            print(f"  starting anew: {error}", flush=True)
            self.stop_kept()


def is_kept(system):
    return systems.KINDS[systems.SYSTEMS[system].kind].is_kept


def applies(row, system):
    """Returns whether a system supports a workload. Not every system runs on three nodes, and
    replay does not depend on when records are synced."""
    known = systems.SYSTEMS[system]
    if not systems.KINDS[known.kind].runs(ROWS[row]) or not known.durability(ROWS[row].nodes):
        return False
    return ROWS[row].bench != "consume" or system == known.kind


def measure_row(name, chosen, clusters, args):
    """Yields the results of a row. The systems take turns, so that a ratio compares close times."""
    row = ROWS[name]
    prepared = {system: warm_up(row, system, clusters, args) for system in chosen if is_kept(system)}
    for repeat in range(1, args.repeat + 1):
        for system in chosen:
            result = {"row": name, "title": row.title, "bench": row.bench, "nodes": row.nodes,
                      "size": row.size, "system": system, "name": systems.SYSTEMS[system].name,
                      "repeat": repeat, **prepared.get(system, {})}
            if "failed" not in result:
                try:
                    result |= least_disturbed(row, system, clusters, args)
                except FAILURES as error:
                    result["failed"] = str(error)
            yield result
    clusters.end_row(row)


def warm_up(row, system, clusters, args):
    """Repeats a workload until the JVMs are warm. Returns the field "warmup_s", or "failed"."""
    began, rounds = time.monotonic(), []
    while not warmth.is_warm(rounds):
        if time.monotonic() - began > args.warmup_kafka:
            return {"failed": f"it was not warm within {args.warmup_kafka:g} s"}
        try:
            report = measure(row, system, clusters, args)
        except FAILURES as error:
            return {"failed": f"its warm-up has failed: {error}"}
        rounds.append(warmth.Round(report["compiler_cores"], 1 / report["server_cpu_s_per_gb"]))
        print(f"  warming up, {time.monotonic() - began:.0f} s: {summary(report)}", flush=True)
    return {"warmup_s": round(time.monotonic() - began)}


def least_disturbed(row, system, clusters, args):
    """Repeats a disturbed measurement and returns the least disturbed result."""
    best = None
    for _ in range(1 + args.again):
        wait_for_quiet(args.wait_quiet)
        report = measure(row, system, clusters, args)
        if best is None or taken(report) < taken(best):
            best = report
        if taken(best) <= DISTURBED_CORES:
            break
    return best


def measure(row, system, clusters, args):
    free = shutil.disk_usage(clusters.data).free / 1e9
    if free < FREE_GB:
        raise RuntimeError(f"{clusters.data} has only {free:.0f} GB of free space, {FREE_GB} GB are needed")
    with clusters.get(system, row.nodes) as cluster:
        watch = Watch(cluster.pids, clusters.data, args.seconds)
        compiled, began = warmth.compiler_seconds(cluster.pids), time.monotonic()
        timeout = args.seconds + args.warmup + PATIENCE_SECONDS
        code, output, errors = watch.run(cluster.client(row, args), timeout)
        report = last_json(output)
        if report is None:
            logs = "; ".join(server.tail()[-300:] for server in cluster.servers)
            raise RuntimeError(f"the client exited with {code}: {errors[-500:]} {logs}")
        cluster.check()
        if code != 0 or report.get("errors") or not report.get("records"):
            raise RuntimeError(f"the client has failed: {report.get('error')}")
        compiled = warmth.compiler_seconds(cluster.pids) - compiled
        report["compiler_cores"] = round(compiled / (time.monotonic() - began), 3)
    # Write back all data now, so that it does not disturb the next measurement.
    os.sync()
    report["server_us"] = report["server_cpu_s_per_gb"] * row.size / 1e3
    report["server_rss_anon_mb"] = round(watch.rss_anon_mb, 1)
    report["disk_mb_per_s"] = watch.disk_mb_per_s()
    report["other_cores"] = watch.other_cores
    report["stolen_cores"] = watch.stolen_cores
    return report


def last_json(output):
    for line in reversed(output.splitlines()):
        try:
            value = json.loads(line)
        except ValueError:
            continue
        if isinstance(value, dict):
            return value
    try:
        value = json.loads(output)
    except ValueError:
        return None
    return value if isinstance(value, dict) else None


def summary(result):
    if "failed" in result:
        return "FAILED: " + result["failed"]
    text = f"{result['records_per_s']:,.0f}/s at {result['server_us']:,.2f} µs"
    if result.get("p50_us"):
        text += f", p50 {result['p50_us'] / 1e3:.1f} and p99 {result['p99_us'] / 1e3:.1f} ms"
    return text + (f", {result['server_rss_anon_mb']:.0f} MB, disk {result['disk_mb_per_s']} MB/s; "
                   f"cores of the compiler {result['compiler_cores']}, of others {taken(result):.2f}")


def about(args, data, kind):
    """Describes the machine and the measured versions, without the host name."""
    with open("/proc/meminfo") as file:
        memory = int(file.readline().split()[1]) * 1024 / 1e9
    model = "unknown"
    with open("/proc/cpuinfo") as file:
        for line in file:
            if line.startswith("model name"):
                model = line.split(":", 1)[1].strip()
                break
    return {
        "date": datetime.date.today().isoformat(),
        "cpu": model,
        "cpus": os.cpu_count(),
        "memory_gb": round(memory),
        "kernel": platform.release(),
        "file_system": kind,
        "fdatasync_4k_p50_us": fdatasync_us(data),
        "versions": systems.versions(args.systems, args),
        "seconds": args.seconds,
        "warmup": args.warmup,
        "repeat": args.repeat,
        "options": options(args),
    }


def options(args: argparse.Namespace) -> list[str]:
    """Returns the options that repeat a run, without the paths of this machine."""
    found = [f"--systems {','.join(args.systems)} --repeat {args.repeat}"]
    found.append(f"--seconds {args.seconds:g} --warmup {args.warmup:g} --jvm {args.jvm}")
    if args.rows != list(ROWS):
        found.append(f"--rows {','.join(args.rows)}")
    return found


def file_system(path):
    """Returns the type of the file system that contains a directory."""
    best, kind = "", "unknown"
    with open("/proc/mounts") as file:
        for line in file:
            _, mount, found = line.split()[:3]
            below = str(path) == mount or str(path).startswith(mount.rstrip("/") + "/")
            if below and len(mount) >= len(best):
                best, kind = mount, found
    return kind


def fdatasync_us(directory, count=200):
    """Measures the median duration of a small durable write.

    Less than about 20 µs means that the file system is not on a real disk."""
    took = []
    with tempfile.TemporaryFile(dir=directory) as file:
        for _ in range(count):
            began = time.perf_counter()
            os.write(file.fileno(), os.urandom(4096))
            os.fdatasync(file.fileno())
            took.append(time.perf_counter() - began)
    return round(sorted(took)[count // 2] * 1e6)
