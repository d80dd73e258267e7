"""Cases for policies, and for the import of an export that has some."""

import json
from pathlib import Path

from .quorum import deliveries_until_death

EXPORT = Path(__file__).with_name("export.json")
TYPES = ["classic", "quorum", "stream"]
KEYS = dict.fromkeys(["message_ttl", "expires", "consumer_timeout", "max_length_bytes", "max_in_memory_bytes", "stream_max_segment_size_bytes"], 10**8)
KEYS |= dict.fromkeys(["max_length", "delivery_limit", "max_in_memory_length", "queue_version", "initial_cluster_size", "target_group_size"], 2)
KEYS |= dict.fromkeys(["alternate_exchange", "dead_letter_exchange", "dead_letter_routing_key"], "x")
KEYS |= {"overflow": "drop-head", "max_age": "1D", "queue_mode": "lazy", "dead_letter_strategy": "at-least-once", "stream_filter_size_bytes": 32}
KEYS |= {"queue_master_locator": "client-local", "queue_leader_locator": "balanced"}


def put(s, definition, name="p", pattern=None, kind="policies", host="%2F", **more):
    """The keys of the definition have `_` for `-`. Without a pattern, the policy matches the queue `q`."""
    definition = {key.replace("_", "-"): value for key, value in definition.items()}
    body = {"pattern": pattern or f"^{s.q}$", "definition": definition} | {key.replace("_", "-"): value for key, value in more.items()}
    return s.http("PUT", f"{kind}/{host}/{s.prefix}{name}", body)[0]


def kept(s, *policies, **arguments):
    """Returns which of five messages a queue keeps."""
    for number, (definition, more) in enumerate(policies):
        put(s, definition, f"p{number}", **more)
    s.declare(**arguments)
    return s.send("abcde"), s.drain()


def shown(s):
    queue = s.http("GET", f"queues/%2F/{s.q}")[1]
    return queue.get("policy"), queue.get("operator_policy"), queue["effective_policy_definition"] or {}, queue["arguments"].get("x-max-length")


def changed(s):
    s.declare(max_length=4)
    results = []
    for change in [lambda: put(s, {"max_length": 2}), lambda: put(s, {"max_length": 3}), lambda: s.http("DELETE", f"policies/%2F/{s.prefix}p")[0]]:
        results += [change(), s.declare(max_length=4), s.send("abcde"), s.drain()]
    return results


def described(s):
    s.declare(max_length=4)
    put(s, {"max_length": 2, "message_ttl": 60_000}, priority=3, apply_to="queues")
    put(s, {"max_length": 1}, "o", kind="operator-policies", apply_to="queues")
    s.until(lambda: "effective_policy_definition" in s.http("GET", f"queues/%2F/{s.q}")[1] and all(shown(s)))
    listed = [it for it in s.http("GET", "policies")[1] if it["name"].startswith(s.prefix)]
    return shown(s), listed, s.http("GET", f"policies/%2F/{s.prefix}p"), s.http("GET", f"operator-policies/%2F/{s.prefix}o")


def expired(s, is_early, **arguments):
    s.declare(s.dead)
    definition = {"message_ttl": 50, "dead_letter_exchange": "", "dead_letter_routing_key": s.dead}
    if is_early:
        put(s, definition)
    s.declare(**arguments)
    put(s, definition)
    s.send("ab")
    return s.dead_letters(2), s.declare(**arguments)


def own_exchange_wins(s):
    s.declare(s.dead)
    put(s, {"dead_letter_exchange": "amq.fanout", "dead_letter_routing_key": s.dead})
    s.declare(dead_letter_exchange="")
    s.send("a")
    s.basic_reject(s.get()[0][0], requeue=False)
    return s.dead_letters(1)


def removed_exchange(s):
    s.declare(s.dead)
    s.declare()
    put(s, {"dead_letter_exchange": "", "dead_letter_routing_key": s.dead})
    s.http("DELETE", f"policies/%2F/{s.prefix}p")
    for body in "ab":
        s.send(body)
        s.basic_reject(s.get()[0][0], requeue=False)
        s.counts()
        put(s, {"dead_letter_exchange": "", "dead_letter_routing_key": s.dead})
    return s.dead_letters(1)


def unused(s):
    s.declare()
    put(s, {"expires": 100})
    s.until(lambda: s.http("GET", f"queues/%2F/{s.q}")[0] == 404)
    return "deleted"


def alternate(s, **arguments):
    s.declare()
    s.exchange_declare(s.y, "fanout")
    s.queue_bind(s.q, s.y)
    s.exchange_declare(s.x, arguments=arguments)
    before = s.send("a", s.x)
    put(s, {"alternate_exchange": s.y}, pattern=f"^{s.x}$", apply_to="exchanges")
    s.exchange_declare(s.x, arguments=arguments)
    return before, s.send("b", s.x), s.drain()


def types(s, key):
    """Returns the types of queues to which a policy with a key applies."""
    status = put(s, {key: KEYS[key]}, pattern=s.prefix)
    for kind in TYPES:
        s.declare(s.q + kind, queue_type=kind)
    return status, [kind for kind in TYPES if s.http("GET", f"queues/%2F/{s.q}{kind}?disable_stats=true")[1].get("policy")]


def limit(s, value, **arguments):
    put(s, {"delivery_limit": value}, apply_to="quorum_queues")
    return deliveries_until_death(s, **arguments)


def create_shop(s):
    """The original of the export."""
    s.http("PUT", "vhosts/shop", {})
    for name, kind in {"orders": "topic", "failed": "fanout", "unrouted": "fanout"}.items():
        s.http("PUT", f"exchanges/shop/{name}", {"type": kind, "durable": True})
    for name, source, key, kind in [
        ("work.offers", "orders", "offer.*", "quorum"),
        ("work.latest", "orders", "price.*", "classic"),
        ("audit", "orders", "*.new", "stream"),
        ("dead", "failed", "", "classic"),
        ("rest", "unrouted", "", "classic"),
    ]:
        s.http("PUT", f"queues/shop/{name}", {"durable": True, "arguments": {"x-queue-type": kind}})
        s.http("POST", f"bindings/shop/e/{source}/q/{name}", {"routing_key": key})
    for kind, name, pattern, target, priority, definition in [
        ("policies", "short", r"^work\.", "queues", 0, {"message-ttl": 100, "dead-letter-exchange": "failed"}),
        ("policies", "latest", r"^(?!amq\.).*latest$", "classic_queues", 5, {"max-length": 3, "queue-version": 2}),
        ("policies", "unrouted", "^orders$", "exchanges", 0, {"alternate-exchange": "unrouted"}),
        ("policies", "week", ".*", "streams", 0, {"max-age": "7D"}),
        ("operator-policies", "cap", "latest", "queues", 0, {"max-length": 2}),
    ]:
        s.http("PUT", f"{kind}/shop/{name}", {"pattern": pattern, "apply-to": target, "priority": priority, "definition": definition})
    return s.http("GET", "definitions")[1] | {"users": [], "global_parameters": [], "explanation": "", "original_cluster_name": ""}


def imported(s):
    assert s.http("POST", "definitions", json.loads(EXPORT.read_text()))[0] < 300
    s.channel = s.connect("shop")
    s.dead = "dead"
    sent = [s.send(bodies, "orders", key) for bodies, key in [("ab", "offer.new"), ("cde", "price.old"), ("f", "unknown")]]
    s.basic_qos(prefetch_count=9)
    readers = [s.consume("work.latest"), s.consume("rest"), s.consume("audit", arguments={"x-stream-offset": "first"})]
    return sent, s.bodies(5, *readers), s.dead_letters(2)


TWO, THREE = {"max_length": 2}, {"max_length": 3}
INVALID = [{}, {"colour": 1}, {"max_length": -1}, {"max_length": "1"}, {"expires": 0}, {"overflow": "x"}, {"max_age": "1x"}]

CASES = {
    "policy: length": lambda s: kept(s, (TWO, {})),
    "policy: length and overflow": lambda s: kept(s, (TWO | {"overflow": "reject-publish"}, {})),
    "policy: overflow for a declared length": lambda s: kept(s, ({"overflow": "reject-publish"}, {}), max_length=2),
    "policy: declared overflow": lambda s: kept(s, (TWO, {}), overflow="reject-publish"),
    "policy: declared overflow wins": lambda s: kept(s, (TWO | {"overflow": "reject-publish"}, {}), overflow="drop-head"),
    "policy: shorter argument": lambda s: kept(s, (THREE, {}), max_length=2),
    "policy: longer argument": lambda s: kept(s, (THREE, {}), max_length=4),
    "policy: bytes": lambda s: kept(s, ({"max_length_bytes": 2}, {})),
    "policy: only the highest priority": lambda s: kept(s, (TWO, {"priority": 1}), ({"message_ttl": 60_000}, {"priority": 2})),
    "policy: of an operator": lambda s: kept(s, (THREE, {}), (TWO, {"kind": "operator-policies"})),
    "policy: of an operator, longer": lambda s: kept(s, (TWO, {}), (THREE, {"kind": "operator-policies"})),
    "policy: for other queues": lambda s: kept(s, (TWO, {"apply_to": "quorum_queues"})),
    "policy: for exchanges": lambda s: kept(s, (TWO, {"apply_to": "exchanges"})),
    "policy: part of a name": lambda s: kept(s, (TWO, {"pattern": s.prefix[3:]})),
    "policy: look-ahead": lambda s: kept(s, (TWO, {"pattern": f"^(?!amq)(?={s.prefix})"})),
    "policy: with a key for another type": lambda s: kept(s, (TWO | {"delivery_limit": 5}, {"priority": 1}), (THREE, {})),
    "policy: with a key for streams": lambda s: kept(s, (TWO | {"max_age": "1D"}, {})),
    "policy: with a key for exchanges": lambda s: kept(s, (TWO | {"alternate_exchange": "x"}, {})),
    "policy: classic key at a quorum queue": lambda s: kept(s, (TWO | {"queue_mode": "lazy"}, {}), queue_type="quorum"),
    "policy: changed and deleted": changed,
    "policy: described": described,
    "policy: expiry": lambda s: expired(s, True),
    "policy: expiry in an existing queue": lambda s: expired(s, False),
    "policy: expiry in a quorum queue": lambda s: expired(s, False, queue_type="quorum"),
    "policy: declared exchange wins": own_exchange_wins,
    "policy: removed exchange": removed_exchange,
    "policy: unused queue": unused,
    "policy: alternate exchange": alternate,
    "policy: declared alternate wins": lambda s: alternate(s, **{"alternate-exchange": "amq.direct"}),
    "policy: delivery limit": lambda s: limit(s, 2),
    "policy: delivery limit above the default": lambda s: limit(s, 25),
    "policy: no delivery limit": lambda s: limit(s, -1),
    "policy: no delivery limit, but a declared one": lambda s: limit(s, -1, delivery_limit=2),
    "policy: delivery limit, but none declared": lambda s: limit(s, 2, delivery_limit=-1),
    "policy: missing": lambda s: [s.http(method, f"policies/%2F/{s.prefix}")[0] for method in ["GET", "DELETE"]],
    "policy: missing host": lambda s: put(s, TWO, host=s.prefix),
    "policy: invalid pattern": lambda s: put(s, TWO, pattern="("),
    "policy: invalid target": lambda s: put(s, TWO, apply_to="topics"),
    "policy: invalid values": lambda s: [put(s, it) for it in INVALID],
    "policy: of an operator, with an exchange": lambda s: put(s, {"dead_letter_exchange": "x"}, kind="operator-policies"),
    "import of an export": imported,
}
CASES |= {f"policy: types for {key}": lambda s, key=key: types(s, key) for key in KEYS}
