"""The exceptions of the client. An argument of the wrong type raises TypeError instead."""


class DuramenError(Exception):
    """The base of all errors. `code` is the server's error code, such as "UNKNOWN_TOPIC", if there is one."""

    code: str | None = None


class RetryableError(DuramenError):
    """The operation had no effect and may succeed later."""


class UnknownOutcomeError(DuramenError):
    """The operation may have taken effect. Check before you repeat it."""


class FencedError(DuramenError):
    """The membership was lost, the topic was re-created, or a newer producer has the transactional id."""


class CorruptError(DuramenError):
    """Stored or received data is damaged."""


class ClosedError(DuramenError):
    """The object was closed, or belongs to the process before a fork."""


class InvalidError(DuramenError, ValueError):
    """An argument or a request is invalid."""


class RecordTooLargeError(InvalidError):
    """A record exceeds the limit of the producer or the topic."""


class OffsetOutOfRangeError(InvalidError):
    """The partition does not contain the offset."""


class NotFoundError(DuramenError):
    """The topic, partition, group or queue does not exist."""


class AlreadyExistsError(DuramenError):
    """The topic or queue exists."""


class UnauthenticatedError(DuramenError):
    """The credentials are missing, wrong or expired."""


class DeniedError(DuramenError):
    """The user lacks a permission."""


class TlsError(DuramenError):
    """A certificate is invalid, or only one side uses TLS."""


class ConflictError(DuramenError):
    """A conditional append was not stored, because its partition has grown. It now ends at `end`."""

    end: int
