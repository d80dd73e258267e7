"""The client of Duramen. Start with `connect`, or with `duramen.aio.connect` for asyncio."""

from ._blocking import Admin, Client, Consumer, GroupConsumer, Pipeline, Producer, Worker, connect
from ._native import Delivery, Group, GroupPartition, Message, Outcome, Output, Partition, Queue, Record, Stored, Topic, WorkCounts
from ._path import SharedPath as _SharedPath
from .errors import (
    AlreadyExistsError,
    ClosedError,
    CorruptError,
    DeniedError,
    DuramenError,
    FencedError,
    InvalidError,
    NotFoundError,
    OffsetOutOfRangeError,
    RecordTooLargeError,
    RetryableError,
    TlsError,
    UnauthenticatedError,
    UnknownOutcomeError,
)

__path__ = _SharedPath(__path__[0])  # type: ignore[assignment]

__all__ = [
    "Admin",
    "AlreadyExistsError",
    "Client",
    "ClosedError",
    "Consumer",
    "CorruptError",
    "Delivery",
    "DeniedError",
    "DuramenError",
    "FencedError",
    "Group",
    "GroupConsumer",
    "GroupPartition",
    "InvalidError",
    "Message",
    "NotFoundError",
    "OffsetOutOfRangeError",
    "Outcome",
    "Output",
    "Partition",
    "Pipeline",
    "Producer",
    "Queue",
    "Record",
    "RecordTooLargeError",
    "RetryableError",
    "Stored",
    "TlsError",
    "Topic",
    "UnauthenticatedError",
    "UnknownOutcomeError",
    "WorkCounts",
    "Worker",
    "connect",
]
