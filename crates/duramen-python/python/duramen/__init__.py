"""The client of Duramen. Start with `connect`, or with `duramen.aio.connect` for asyncio."""

import pkgutil

from ._blocking import Admin, Client, Consumer, GroupConsumer, Pipeline, Producer, Worker, connect
from ._native import Delivery, Group, GroupPartition, Message, Outcome, Output, Partition, Queue, Record, Stored, Topic, WorkCounts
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

# Code that is generated from the protos is in `duramen.v1`, in another directory.
__path__ = pkgutil.extend_path(__path__, __name__)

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
