"""Settings of topics and nodes."""

from differential.stage import INT_MAX, LONG_MAX, TIMEOUT_MS, is_fine, new_topic, only, until

TOPIC, NODE = 2, 4
SET, DELETE, APPEND, SUBTRACT = range(4)

# The least and the largest value that Kafka accepts.
NUMBERS = {
    "compression.gzip.level": (-1, 9),
    "compression.lz4.level": (1, 17),
    "compression.zstd.level": (-131072, 22),
    "delete.retention.ms": (0, LONG_MAX),
    "file.delete.delay.ms": (0, LONG_MAX),
    "flush.messages": (1, LONG_MAX),
    "flush.ms": (0, LONG_MAX),
    "index.interval.bytes": (0, INT_MAX),
    "local.retention.bytes": (-2, LONG_MAX),
    "local.retention.ms": (-2, LONG_MAX),
    "max.compaction.lag.ms": (1, LONG_MAX),
    "max.message.bytes": (0, INT_MAX),
    "message.timestamp.after.max.ms": (0, LONG_MAX),
    "message.timestamp.before.max.ms": (0, LONG_MAX),
    "min.compaction.lag.ms": (0, LONG_MAX),
    "min.insync.replicas": (1, INT_MAX),
    "retention.bytes": (0, LONG_MAX),
    "retention.ms": (0, LONG_MAX),
    "segment.bytes": (1 << 20, INT_MAX),
    "segment.index.bytes": (4, INT_MAX),
    "segment.jitter.ms": (0, LONG_MAX),
    "segment.ms": (1, LONG_MAX),
}
FLAGS = ("preallocate", "remote.log.copy.disable", "remote.log.delete.on.disable", "remote.storage.enable", "unclean.leader.election.enable")
OTHERS = {
    "cleanup.policy": ("", " ", "compact", "delete, compact", "delete,delete", "Compact", "compact,"),
    "compression.type": ("producer", "uncompressed", " lz4 ", "GZIP", "none"),
    "follower.replication.throttled.replicas": ("", "*", "0:1,1:2"),
    "leader.replication.throttled.replicas": ("", "*", "0:1,1:2"),
    "message.timestamp.type": ("CreateTime", "LogAppendTime", "logappendtime", ""),
    "min.cleanable.dirty.ratio": ("0", "1", ".5", "1e-2", "0.5d", "0.5F", "1.1", "-0.1"),
    "min.insync.replicas": ("0", "3"),
    "retention.bytes": ("-1", "-01", "-5"),
    "retention.ms": ("-1", "-01", "-2", "7d", None),
    "unknown": ("1",),
}


def values_of_settings(s):
    numbers = {key: (str(least), str(most), f" +0{most} ", "", "1.5") for key, (least, most) in NUMBERS.items()}
    flags = dict.fromkeys(FLAGS, ("false", "False", " TRUE ", "1"))
    for key, values in [*numbers.items(), *flags.items(), *OTHERS.items()]:
        for value in values:
            created = only(s.call("CreateTopics", 7, topics=[new_topic(s.name, {key: value})], validate_only=True, timeout_ms=TIMEOUT_MS), "topics")
            yield f"{key}={value!r}", {"error_code": created["error_code"]}


def describe(s, keys, kind=TOPIC, name=None):
    resource = {"resource_type": kind, "resource_name": s.name if name is None else name, "configuration_keys": keys}
    return only(s.call("DescribeConfigs", 4, resources=[resource]), "results")


def described_settings(s):
    s.create()
    for key in sorted({*NUMBERS, *FLAGS, *OTHERS}):
        yield key, only(describe(s, [key]), "configs")
    yield "further keys", {it["name"]: True for it in describe(s, None)["configs"] if it["name"] not in {*NUMBERS, *FLAGS, *OTHERS}}
    yield "an empty list means all keys", len(describe(s, [])["configs"]) == len(describe(s, None)["configs"])
    for kind, name in [(TOPIC, "missing"), (TOPIC, ""), (TOPIC, "a b"), (NODE, "2"), (NODE, "x")]:
        yield f"resource {kind} {name!r}", describe(s, None, kind, name)
    for key in ("socket.request.max.bytes", "transaction.max.timeout.ms", "message.max.bytes", "log.message.timestamp.type"):
        yield f"{key} of a node", [it["value"] for it in describe(s, [key], NODE, "1")["configs"]]


def changed_settings(s):
    s.create()

    def alter(*changes, kind=TOPIC, name=s.name, **fields):
        configs = [{"name": key, "config_operation": operation, "value": value} for operation, key, value in changes]
        return only(s.call("IncrementalAlterConfigs", 1, resources=[{"resource_type": kind, "resource_name": name, "configs": configs}], **fields), "responses")

    def explicit(mark):
        """Returns the settings when a node has applied the change that set the mark."""
        return until(
            lambda: {it["name"]: it["value"] for it in describe(s, None)["configs"] if it["config_source"] == 1}, lambda it: it.get("flush.ms") == mark
        )

    steps = {
        "as MirrorMaker": [(SET, "segment.ms", "5000"), (DELETE, "remote.log.copy.disable", None), (DELETE, "remote.log.delete.on.disable", None)],
        "delete an unknown key": [(DELETE, "unknown", None), (DELETE, "segment.ms", None)],
        "other spellings": [(SET, "segment.ms", " +07000 "), (SET, "preallocate", "False"), (SET, "compression.type", " lz4 ")],
        "append": [(APPEND, "cleanup.policy", "compact")],
        "append again": [(APPEND, "cleanup.policy", "delete")],
        "subtract": [(SUBTRACT, "cleanup.policy", "delete")],
        "subtract the last": [(SUBTRACT, "cleanup.policy", "compact")],
        "append to a number": [(APPEND, "retention.ms", "1")],
        "set null": [(SET, "cleanup.policy", None)],
        "set an unknown key": [(SET, "unknown", "1")],
    }
    for mark, (label, changes) in enumerate(steps.items(), 1000):
        altered = alter(*changes, (SET, "flush.ms", str(mark)))
        yield label, explicit(str(mark)) if is_fine(altered) else altered
    yield "nothing", alter()
    yield "a key twice", alter((SET, "segment.ms", "1"), (SET, "segment.ms", "2"), validate_only=True)
    yield "unknown topic", alter((SET, "segment.ms", "1"), name="missing")
    for key in ("leader.replication.throttled.rate", "follower.replication.throttled.rate", "replica.alter.log.dirs.io.max.bytes.per.second"):
        yield f"set {key}", alter((SET, key, "1000000000"), kind=NODE, name="1")
        yield f"delete {key}", alter((DELETE, key, None), kind=NODE, name="1")
    yield "another setting of a node", alter((SET, "log.retention.ms", "1000"), kind=NODE, name="1", validate_only=True)
    yield (
        "replace all",
        s.call("AlterConfigs", 2, resources=[{"resource_type": TOPIC, "resource_name": s.name, "configs": [{"name": "flush.ms", "value": "7"}]}]),
    )
    yield "replaced", explicit("7")
