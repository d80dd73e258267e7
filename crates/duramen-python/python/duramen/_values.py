"""The results of calls. The extension module creates them by the names of their fields."""

from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal

from ._native import Record


@dataclass(frozen=True, kw_only=True)
class Stored:
    """Where a record was stored."""

    partition: int
    offset: int


@dataclass(frozen=True)
class Reply:
    """A worker's answer to a request."""

    value: bytes | None
    key: bytes | None = None
    headers: list[tuple[str, bytes | None]] = field(default_factory=list, hash=False)


@dataclass(frozen=True, kw_only=True)
class WorkCounts:
    """What became of a worker's messages."""

    done: int
    retried: int
    rejected: int
    leases_lost: int


@dataclass(frozen=True, kw_only=True)
class GroupEvent:
    """An event of a member of a group. Each partition is a topic and a number."""

    kind: Literal["joined", "granted", "revoked", "released", "lost", "reset", "jumped", "fenced", "commit-failed", "disconnected", "missed", "other"]
    partitions: list[tuple[str, int]] = field(hash=False)
    text: str


@dataclass(frozen=True, kw_only=True)
class Metrics:
    """The totals of a client. `nodes` says for each address whether its last use reached the node."""

    records_sent: int
    records_delivered: int
    records_failed: int
    bytes_sent: int
    produce_retries: int
    records_fetched: int
    bytes_fetched: int
    connection_failures: int
    nodes: dict[str, bool] = field(hash=False)


@dataclass(frozen=True, kw_only=True)
class Node:
    """A node, with the numbers of partitions that it leads and has."""

    id: int
    address: str
    rack: str
    version: str
    alive: bool
    leaders: int
    replicas: int


@dataclass(frozen=True, kw_only=True)
class Cluster:
    """A cluster, as one node sees it."""

    id: str
    feature_level: int
    controller: int | None
    nodes: list[Node] = field(hash=False)


@dataclass(frozen=True, kw_only=True)
class Partition:
    """A partition. Unknown values are None."""

    id: int
    leader: int | None
    replicas: list[int] = field(hash=False)
    log_start_offset: int | None
    high_watermark: int | None


@dataclass(frozen=True, kw_only=True)
class Topic:
    """A topic with all of its settings."""

    name: str
    replication_factor: int
    partitions: list[Partition] = field(hash=False)
    config: dict[str, str] = field(hash=False)


@dataclass(frozen=True, kw_only=True)
class GroupPartition:
    """A group's progress in a partition."""

    topic: str
    partition: int
    member: str | None
    committed: int | None
    lag: int | None


@dataclass(frozen=True, kw_only=True)
class Group:
    """A consumer group. Its lag counts records."""

    name: str
    members: list[str] = field(hash=False)
    partitions: list[GroupPartition] = field(hash=False)
    lag: int


@dataclass(frozen=True, kw_only=True)
class Queue:
    """A queue. The counts omit unavailable partitions."""

    name: str
    topics: list[str] = field(hash=False)
    config: dict[str, str] = field(hash=False)
    backlog: int
    ready: int
    leased: int
    waiting: int
    parked: int
    dead: int
    unavailable_partitions: int


@dataclass(frozen=True, kw_only=True)
class PeekedMessage:
    """A message with its state. At `time`, its lease ends, it is due, or it died. `error` is the last one that a worker reported."""

    record: Record
    state: str
    deliveries: int
    failures: int
    redrives: int
    time: datetime | None
    worker: str
    cause: str
    error: str


@dataclass(frozen=True, kw_only=True)
class Explanation:
    """Why a message is not delivered."""

    topic: str
    partition: int
    offset: int | None
    reason: str
    text: str


@dataclass(frozen=True, kw_only=True)
class User:
    """A user of a secured cluster."""

    name: str
    admin: bool
    has_password: bool
    key_ids: list[str] = field(hash=False)


@dataclass(frozen=True, kw_only=True)
class NewKey:
    """A new API key. The cluster cannot return `key` again."""

    id: str
    key: str = field(repr=False)


@dataclass(frozen=True, kw_only=True)
class Acl:
    """Allows or denies an operation, such as "read", "write" or "all". An empty `host` means all hosts."""

    user: str
    operation: str
    kind: Literal["cluster", "topic", "group", "queue", "transactional-id"]
    name: str = ""
    prefixed: bool = False
    host: str = ""
    deny: bool = False


@dataclass(frozen=True, kw_only=True)
class Quota:
    """The rates per second that a user or a client may use."""

    user: str
    client_id: str
    produce_bytes: int | None
    fetch_bytes: int | None
    requests: int | None
