"""Cases for streams."""

from datetime import UTC, datetime, timedelta


def filled(s, **arguments):
    s.declare(queue_type="stream", **arguments)
    s.send("abc")
    s.basic_qos(prefetch_count=10)


def read(s, offset):
    """Sends one more message after the start, and reads up to it."""
    filled(s)
    received = s.consume(arguments={} if offset is None else {"x-stream-offset": offset})
    s.send("d")
    s.until(lambda: received and received[-1][2] == b"d")
    return [(body, it.headers["x-stream-offset"], method.delivery_tag, method.redelivered, method.routing_key) for method, it, body in received]


def future(s):
    filled(s)
    received = s.consume(arguments={"x-stream-offset": 4})
    s.send("de")
    return s.bodies(1, received)


def twice(s):
    filled(s)
    first = s.consume(arguments={"x-stream-offset": "first"})
    s.bodies(3, first)
    s.basic_ack(3, multiple=True)
    return s.bodies(6, first, s.consume(arguments={"x-stream-offset": 0})), s.counts()[1]


def credit(s, answer):
    filled(s)
    s.basic_qos(prefetch_count=1)
    received = s.consume(arguments={"x-stream-offset": "first"})
    seen = []
    for tag in 1, 2, 3:
        s.bodies(tag, received)
        s.counts()
        s.connection.process_data_events(0)
        seen.append(len(received))
        answer(tag)
    return seen, s.bodies(3, received)


def counted(s):
    filled(s)
    s.until(lambda: s.counts()[0] == 3)
    return s.queue_delete(s.q).method.message_count, s.declare(queue_type="stream")


def bound(s):
    filled(s)
    s.exchange_declare(s.x, "fanout")
    s.queue_bind(s.q, s.x)
    received = s.consume()
    s.send("e", s.x, "key", headers={"n": 1}, message_id="m")
    s.bodies(1, received)
    return [(method.exchange, method.routing_key, it.headers, it.message_id) for method, it, _ in received]


def filtered(s, **arguments):
    s.declare(queue_type="stream")
    for body, value in {"a": "red", "b": "blue", "c": None, "d": "red"}.items():
        s.send(body, headers={"x-stream-filter-value": value} if value else {})
    s.basic_qos(prefetch_count=10)
    received = s.consume(arguments={"x-stream-offset": "first", "x-stream-filter": "red"} | arguments)
    s.until(lambda: received and received[-1][2] == b"d")
    return s.bodies(1, received)


def deleted(s):
    filled(s)
    cancelled = []
    s.add_on_cancel_callback(cancelled.append)
    s.consume()
    s.connect().queue_delete(s.q)
    s.until(lambda: cancelled)
    return "cancelled"


CASES = {f"stream: from {it}": lambda s, it=it: read(s, it) for it in [None, "first", "last", "next", 0, 2, 3, "1h", "yesterday", -1]}
CASES |= {
    "stream: from a past time": lambda s: read(s, datetime.now(UTC) - timedelta(hours=1)),
    "stream: from a later offset": future,
    "stream: read twice": twice,
    "stream: credit": lambda s: credit(s, s.basic_ack),
    "stream: credit after a nack": lambda s: credit(s, s.basic_nack),
    "stream: counted and deleted": counted,
    "stream: bound": bound,
    "stream: filter": filtered,
    "stream: filter and unfiltered": lambda s: filtered(s, **{"x-stream-match-unfiltered": True}),
    "stream: deleted under a consumer": deleted,
    "stream: without prefetch": lambda s: (s.declare(queue_type="stream"), s.consume()),
    "stream: without acknowledgements": lambda s: (filled(s), s.consume(auto_ack=True)),
    "stream: get": lambda s: (filled(s), s.get()),
    "stream: purge": lambda s: (filled(s), s.queue_purge(s.q)),
    "stream: retention": lambda s: s.declare(queue_type="stream", max_age="7D", max_length_bytes=10**9, stream_max_segment_size_bytes=10**8),
    "stream: other retention": lambda s: [s.declare(queue_type="stream", max_age=it) for it in ["7D", "8D"]],
    "stream: invalid age": lambda s: s.declare(queue_type="stream", max_age="7 days", initial_cluster_size=1),
    "stream: time to live": lambda s: s.declare(queue_type="stream", message_ttl=1),
    "stream: auto-delete": lambda s: s.declare(auto_delete=True, queue_type="stream"),
    "stream: declared as a queue": lambda s: (filled(s), s.declare(queue_type="quorum")),
    "stream: instead of a queue": lambda s: (s.declare(), filled(s)),
    "stream: age of a queue": lambda s: s.declare(max_age="7D"),
}
