"""Removes from answers what differs between any two clusters, and compares the rest."""

import json
import time
import uuid

from differential.stage import Stage
from differential.wire import batches

IGNORED = {"throttle_time_ms", "error_message", "host", "port", "partition_size", "total_bytes", "usable_bytes"}
# Of these, it only counts whether they are set.
CHOSEN = {"cluster_id", "controller_id", "producer_id", "member_id", "leader", "session_id", "log_dir", "client_host", "heartbeat_interval_ms"}
# Of these, it only counts whether they have begun.
COUNTERS = {"member_epoch", "group_epoch", "assignment_epoch"}
UNORDERED = {"brokers", "topics", "partitions", "responses", "partition_responses", "results", "results_by_partition", "isr_nodes", "groups"}
IDENTITIES = ("name", "topic", "index", "partition", "partition_index", "group_id")


def plain(value, epochs, name=""):
    if name == "records":
        return plain(batches(value), epochs)
    if isinstance(value, dict):
        # Clients read nothing else of a part that has failed.
        names = [it for it in value if it in (*IDENTITIES, "error_code")] if value.get("error_code") else value
        return {it: plain(value[it], epochs, it) for it in names if it not in IGNORED}
    if isinstance(value, list):
        items = [plain(it, epochs) for it in value]
        return sorted(items, key=identity) if name in UNORDERED else items
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value).hex()
    if isinstance(value, set):
        return sorted(value)
    if isinstance(value, uuid.UUID) or (name in CHOSEN and value not in (None, "", 0 if name == "session_id" else -1)):
        return "set"
    if name in COUNTERS and value > 0:
        return "set"
    if name == "leader_epoch" and value >= 0:
        return f"epoch {epochs.index(value)}" if value in epochs else "set"
    if isinstance(value, int) and abs(value - time.time() * 1000) < 600_000:
        return "now"
    return f"{len(value)} characters" if isinstance(value, str) and len(value) > 100 else value


def identity(item):
    return json.dumps([[item.get(it) for it in IDENTITIES], item] if isinstance(item, dict) else item)


def play(scene, addresses):
    """Returns the answers to the cases of a scene."""
    stage, answers = Stage(addresses, scene.__name__.replace("_", "-")), {}
    try:
        for label, answer in scene(stage):
            case = f"{scene.__name__}: {label}"
            assert case not in answers
            answers[case] = plain(answer, stage.epochs)
    finally:
        stage.close()
    return answers


def differences(kafka, duramen, path=""):
    """Yields a line for each value that differs."""
    if isinstance(kafka, dict) and isinstance(duramen, dict):
        is_same_outcome = kafka.get("error_code", 0) == duramen.get("error_code", 0)
        for name in {**kafka, **duramen} if is_same_outcome else ["error_code"]:
            yield from differences(kafka.get(name), duramen.get(name), f"{path}.{name}")
    elif isinstance(kafka, list) and isinstance(duramen, list):
        if len(kafka) != len(duramen):
            yield from differences(len(kafka), len(duramen), f"{path}.length")
        else:
            for index, pair in enumerate(zip(kafka, duramen, strict=True)):
                yield from differences(*pair, f"{path}.{index}")
    elif kafka != duramen:
        yield f"{path[1:]} | {json.dumps(kafka)} | {json.dumps(duramen)}"
