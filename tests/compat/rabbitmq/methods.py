"""Cases for the methods, their arguments and their errors."""

from itertools import product

from pika import BasicProperties, spec


def chain(s, **options):
    s.declare()
    s.exchange_declare(s.x, "topic", **options)
    s.queue_bind(s.q, s.x, "k")


def exclusive(s):
    """Returns a channel of another connection."""
    s.queue_declare(s.q, exclusive=True)
    return s.connect()


def immediate(s):
    s.channel._impl._send_method(spec.Basic.Publish(routing_key=s.q, immediate=True), (BasicProperties(), b"m"))


CASES = {
    "connection.update-secret": lambda s: s.connection.update_secret("guest", "renewed"),
    "channel.open twice": lambda s: s.raw(spec.Channel.Open()),
    "channel.flow on": lambda s: s.flow(True),
    "channel.flow off": lambda s: s.flow(False),
    "channel: content without a method": lambda s: s.connection._impl._output_marshaled_frames([b"\x03\0\x01\0\0\0\x01m\xce"]),
    "channel: unknown frame": lambda s: s.connection._impl._output_marshaled_frames([b"\x09\0\x01\0\0\0\0\xce"]),
    "channel: not open": lambda s: s.connection._impl._send_method(9, spec.Basic.Qos()),
    "exchange.declare default": lambda s: s.exchange_declare(""),
    "exchange.declare default, passive": lambda s: s.exchange_declare("", passive=True),
    "exchange.declare reserved": lambda s: s.exchange_declare("amq.mine"),
    "exchange.declare predefined": lambda s: s.exchange_declare("amq.topic", "topic", durable=True),
    "exchange.declare predefined, other type": lambda s: s.exchange_declare("amq.topic", "direct", durable=True),
    "exchange.declare missing": lambda s: s.exchange_declare(s.x, passive=True),
    "exchange.declare unknown type": lambda s: s.exchange_declare(s.x, "other"),
    "exchange.declare unknown argument": lambda s: s.exchange_declare(s.x, arguments={"x-other": 1}),
    "exchange.declare invalid alternate": lambda s: s.exchange_declare(s.x, arguments={"alternate-exchange": 1}),
    "exchange.declare longest name": lambda s: s.exchange_declare(s.x.ljust(255, "x")),
    "exchange.delete missing": lambda s: s.exchange_delete(s.x),
    "exchange.delete default": lambda s: s.exchange_delete(""),
    "exchange.delete predefined": lambda s: s.exchange_delete("amq.topic"),
    "exchange.delete in use": lambda s: (chain(s), s.exchange_delete(s.x, if_unused=True)),
    "exchange.delete removes bindings": lambda s: (chain(s), s.exchange_delete(s.x), s.exchange_declare(s.x), s.send("m", s.x, "k")),
    "exchange ends with its queue": lambda s: (chain(s, auto_delete=True), s.queue_delete(s.q), s.exchange_declare(s.x, passive=True)),
    "exchange.bind cycle": lambda s: (chain(s), s.exchange_bind(s.x, s.x, "#"), s.send("m", s.x, "k"), s.drain()),
    "exchange.bind missing source": lambda s: s.exchange_bind("amq.topic", s.x),
    "exchange.bind missing destination": lambda s: s.exchange_bind(s.x, "amq.topic"),
    "exchange.bind to default": lambda s: s.exchange_bind("", "amq.topic"),
    "exchange.unbind missing": lambda s: s.exchange_unbind(s.x, s.y),
    "exchange.unbind": lambda s: (
        chain(s),
        s.exchange_declare(s.y),
        [(change(s.x, s.y, "k"), s.send("m", s.y, "k")) for change in (s.exchange_bind, s.exchange_unbind)],
    ),
    "exchange with an alternate": lambda s: (chain(s), s.exchange_declare(s.y, arguments={"alternate-exchange": s.x}), [s.send("m", s.y, it) for it in "kl"]),
    "queue.declare missing": lambda s: s.counts(),
    "queue.declare reserved": lambda s: s.queue_declare("amq.mine"),
    "queue.declare without a name": lambda s: s.queue_declare("", exclusive=True).method.queue[:8],
    "queue.declare longest name": lambda s: s.declare(s.q.ljust(255, "q")),
    "queue.declare unusual name": lambda s: (s.declare(s.q + " /é%"), s.send("m", key=s.q + " /é%")),
    "queue.declare no longer exclusive": lambda s: (exclusive(s), s.queue_declare(s.q))[1],
    "queue.declare stream": lambda s: s.declare(queue_type="stream"),
    "queue.declare unknown argument": lambda s: s.declare(other=1),
    "queue.declare of another connection": lambda s: exclusive(s).queue_declare(s.q, passive=True),
    "queue.bind of another connection": lambda s: exclusive(s).queue_bind(s.q, "amq.topic"),
    "queue.purge of another connection": lambda s: exclusive(s).queue_purge(s.q),
    "queue.delete of another connection": lambda s: exclusive(s).queue_delete(s.q),
    "queue.bind missing queue": lambda s: s.queue_bind(s.q, "amq.topic"),
    "queue.bind missing exchange": lambda s: (s.declare(), s.queue_bind(s.q, s.x)),
    "queue.bind default exchange": lambda s: (s.declare(), s.queue_bind(s.q, "")),
    "queue.bind last queue": lambda s: (s.declare(), s.queue_bind("", "amq.direct", ""), s.send("m", "amq.direct")),
    "queue.bind without a last queue": lambda s: s.queue_bind("", "amq.direct"),
    "queue.bind invalid match": lambda s: (s.declare(), s.queue_bind(s.q, "amq.match", arguments={"x-match": "some"})),
    "queue.unbind missing": lambda s: s.queue_unbind(s.q, s.x),
    "queue.unbind other arguments": lambda s: (chain(s), s.queue_unbind(s.q, s.x, "k", {"a": 1}), s.send("m", s.x, "k")),
    "queue.purge missing": lambda s: s.queue_purge(s.q),
    "queue.delete missing": lambda s: s.queue_delete(s.q),
    "basic.qos size": lambda s: s.basic_qos(prefetch_size=1),
    "basic.consume missing": lambda s: s.consume(),
    "basic.consume same tag": lambda s: (s.declare(), s.consume(consumer_tag="t"), s.raw(spec.Basic.Consume(queue=s.q, consumer_tag="t"))),
    "basic.consume invalid priority": lambda s: (s.declare(), s.consume(arguments={"x-priority": "high"})),
    "basic.consume of another connection": lambda s: s.consume(channel=exclusive(s)),
    "basic.consume replies with acknowledgements": lambda s: s.consume("amq.rabbitmq.reply-to"),
    "basic.cancel unknown": lambda s: s.raw(spec.Basic.Cancel("t", nowait=True)),
    "basic.get missing": lambda s: s.get(),
    "basic.ack unknown": lambda s: s.basic_ack(7),
    "basic.ack all of none": lambda s: s.basic_ack(0, multiple=True),
    "basic.nack unknown": lambda s: s.basic_nack(7, multiple=True),
    "basic.reject unknown": lambda s: s.basic_reject(7),
    "basic.recover without requeue": lambda s: s.basic_recover(),
    "basic.publish missing exchange": lambda s: s.send("m", s.x),
    "basic.publish missing queue": lambda s: s.send("m"),
    "basic.publish internal": lambda s: (chain(s, internal=True), s.send("m", s.x)),
    "basic.publish immediate": immediate,
    "basic.publish invalid expiration": lambda s: s.send("m", expiration="soon"),
    "basic.publish negative expiration": lambda s: s.send("m", expiration="-1"),
    "basic.publish invalid copies": lambda s: s.send("m", headers={"CC": "text"}),
    "basic.publish copies": lambda s: (chain(s), s.send("m", s.x, "", headers={"CC": ["a"], "BCC": ["k"]}), s.basic_get(s.q)[1].headers),
    "basic.publish other user": lambda s: s.send("m", user_id="other"),
    "basic.publish without a reply consumer": lambda s: s.send("m", reply_to="amq.rabbitmq.reply-to"),
    "tx.commit without select": lambda s: s.tx_commit(),
    "tx.rollback without select": lambda s: s.tx_rollback(),
    "tx.select with confirms": lambda s: (s.confirm_delivery(), s.tx_select()),
    "tx.select twice": lambda s: (s.tx_select(), s.tx_select(), s.tx_commit()),
    "tx with an unknown tag": lambda s: (s.tx_select(), s.basic_ack(7)),
    "tx with a missing exchange": lambda s: (s.tx_select(), s.basic_publish(s.x, "", "m"), s.tx_commit()),
    "confirm.select with transactions": lambda s: (s.tx_select(), s.confirm_delivery()),
}

for field, value in {"exchange_type": "topic", "durable": True, "auto_delete": True, "internal": True, "arguments": {"alternate-exchange": "a"}}.items():
    CASES[f"exchange.declare other {field}"] = lambda s, it=(field, value): (s.exchange_declare(s.x), s.exchange_declare(s.x, **dict([it])))

for field in "durable", "exclusive", "auto_delete":
    CASES[f"queue.declare other {field}"] = lambda s, it=field: (s.queue_declare(s.q), s.queue_declare(s.q, **{it: True}))

NUMBERS = "message_ttl expires max_length max_length_bytes max_priority".split()
OTHERS = {"dead_letter_exchange": "a", "dead_letter_routing_key": "a", "overflow": "reject-publish", "single_active_consumer": True, "queue_type": "quorum"}

for pair in [*product(NUMBERS, [-1, 0, 256, 1 << 40, "1"]), *OTHERS.items(), *product(OTHERS, [1]), ("overflow", "other")]:
    CASES[f"queue.declare {pair[0]}={pair[1]!r}"] = lambda s, it=pair: s.declare(**dict([it]))

for pair in [*product(NUMBERS, [200]), *OTHERS.items()]:
    CASES[f"queue.declare other {pair[0]}"] = lambda s, it=pair: (s.declare(), s.declare(**dict([it])))


def routed(s, kind, key, arguments, messages):
    s.queue_declare(s.q, exclusive=True)
    s.exchange_declare(s.x, kind, auto_delete=True)
    s.queue_bind(s.q, s.x, key, arguments)
    return "".join(s.send("m", s.x, **it) for it in messages)


KEYS = [{"key": it} for it in ["", "a", "a.b", "a.b.c", "b.a", ".", "a.", ".a", "a..b", "*", "#"]]
for kind, key in [*product(["topic"], ["", "#", "*", "a.#", "#.a", "*.*", "a.*.b", "#.#", "#.b.#", "a.", "a*"]), *product(["direct", "fanout"], ["", "#"])]:
    CASES[f"routing {kind} {key!r}"] = lambda s, it=(kind, key): routed(s, *it, None, KEYS)

HEADERS = [{"headers": it} for it in [None, {"a": 1}, {"a": "1"}, {"a": 1, "b": "t"}, {"b": None}, {"x-c": 1}, {"a": 1, "x-c": 1}]]
for mode, wanted in product(["all", "any", "all-with-x", "any-with-x"], [{}, {"a": 1, "b": None}, {"a": 1, "x-c": 1}]):
    CASES[f"routing headers {mode} {sorted(wanted)}"] = lambda s, it=wanted | {"x-match": mode}: routed(s, "headers", "", it, HEADERS)
