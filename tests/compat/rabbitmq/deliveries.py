"""Cases for the delivery of messages. Each runs with a durable queue and with an exclusive one."""

from pika import spec


def filled(s, **arguments):
    s.declare(**arguments)
    return s.send("abcd")


def priorities(s):
    s.declare(max_priority=10)
    for priority in [*range(12), 3]:
        s.send([str(priority)], priority=priority)
    return s.get(), s.basic_nack(1), s.drain()


def round_robin(s):
    s.declare()
    s.basic_qos(prefetch_count=250)
    consumers = [s.consume() for _ in range(3)]
    for _ in range(60):
        s.basic_publish("", s.q, "m")
    return [len(it) for it in s.bodies(60, *consumers)]


def consumer_priorities(s):
    s.declare()
    s.basic_qos(prefetch_count=3)
    consumers = [s.consume(arguments={"x-priority": it}) for it in (-1, 5, 0)]
    s.send("abcd")
    return [len(it) for it in s.bodies(4, *consumers)]


def single_consumer(s):
    s.declare(single_active_consumer=True)
    other = s.connection.channel()
    consumers = s.consume(channel=other), s.consume(), s.consume()
    return s.send("ab"), s.bodies(2, *consumers), other.close(), s.send("c"), s.bodies(5, *consumers)


def no_time_to_live(s):
    s.with_dead_letters(message_ttl=0)
    s.send("a")
    s.basic_qos(prefetch_count=1)
    consumer = s.consume()
    return s.send("bc"), s.bodies(1, consumer), s.dead_letters(2)


def transactions(s):
    filled(s)
    s.tx_select()
    seen = [s.get(3)]
    for end in s.tx_rollback, s.tx_commit:
        s.basic_ack(1)
        s.basic_nack(2)
        s.basic_publish("", s.q, end.__name__)
        seen += [s.counts(), end(), s.counts()]
    return seen, s.basic_recover(requeue=True), s.drain()


def cancelled(s):
    s.declare()
    notices = []
    s.add_on_cancel_callback(notices.append)
    s.consume(consumer_tag="t")
    s.queue_delete(s.q)
    s.until(lambda: notices)
    return notices[0].method.consumer_tag


CASES = {
    "get": lambda s: (filled(s), s.get(5)),
    "empty and largest body": lambda s: (s.declare(), s.send([b"", bytes(16 << 20)]), [len(it) for it in s.drain()]),
    "requeue": lambda s: (filled(s), s.get(3), s.basic_reject(3), s.basic_nack(2, multiple=True), s.get(4)),
    "acknowledge twice": lambda s: (filled(s), s.get(), s.basic_ack(1), s.basic_ack(1)),
    "recover-async": lambda s: (filled(s), s.get(), s.raw(spec.Basic.RecoverAsync(requeue=True)), s.get()),
    "purge": lambda s: (filled(s), s.get(), s.queue_purge(s.q), s.basic_recover(requeue=True), s.drain()),
    "delete": lambda s: (filled(s), s.get(), s.queue_delete(s.q), s.basic_ack(1), s.declare()),
    "delete if empty": lambda s: (filled(s), s.queue_delete(s.q, if_empty=True)),
    "delete if unused": lambda s: (s.declare(), s.consume(), s.queue_delete(s.q, if_unused=True)),
    "delete cancels": cancelled,
    "auto-delete": lambda s: (s.declare(auto_delete=True), s.consume(consumer_tag="t"), s.basic_cancel("t"), s.counts()),
    "exclusive consumer first": lambda s: (s.declare(), s.consume(exclusive=True), s.consume()),
    "exclusive consumer second": lambda s: (s.declare(), s.consume(), s.consume(exclusive=True)),
    "prefetch": lambda s: (filled(s), s.basic_qos(prefetch_count=3), s.bodies(3, s.consume()), s.counts()),
    "priorities": priorities,
    "round robin": round_robin,
    "consumer priorities": consumer_priorities,
    "single consumer": single_consumer,
    "get beside a single consumer": lambda s: (filled(s, single_active_consumer=True), s.get(2)),
    "length of 0": lambda s: (filled(s, max_length=0), s.drain()),
    "length with a requeue": lambda s: (filled(s, max_length=2), s.get(), s.send("e"), s.basic_nack(1), s.drain()),
    "expired": lambda s: (filled(s, message_ttl=1), s.until(lambda: s.counts() == (0, 0)), s.queue_delete(s.q, if_empty=True)),
    "no time to live": no_time_to_live,
    "dead: expired": lambda s: (s.with_dead_letters(), s.send("ab", expiration="5", headers={"CC": ["other"]}), s.dead_letters(2)),
    "dead: rejected": lambda s: (s.with_dead_letters(), s.send("ab"), s.get(2), s.basic_nack(2, multiple=True, requeue=False), s.dead_letters(2)),
    "transactions": transactions,
    "large transaction": lambda s: (s.declare(), s.tx_select(), [s.basic_publish("", s.q, bytes(1 << 20)) for _ in range(9)], s.tx_commit(), s.counts()),
    "full transaction": lambda s: (filled(s, max_length=4, overflow="reject-publish"), s.tx_select(), s.basic_publish("", s.q, "e"), s.tx_commit()),
}


def overflow(s, kind, limit):
    s.with_dead_letters(overflow=kind, **dict([limit]))
    return s.send(["aa", "bb", "cc", "dd"]), s.counts(), s.drain(), s.dead_letters(0 if kind == "reject-publish" else 2)


for kind in "drop-head", "reject-publish", "reject-publish-dlx":
    for limit in ("max_length", 2), ("max_length_bytes", 5):
        CASES[f"{limit[0]} {kind}"] = lambda s, it=(kind, limit): overflow(s, *it)
