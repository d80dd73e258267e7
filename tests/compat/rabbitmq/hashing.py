"""Cases for the consistent-hash exchange. Which queue gets a key is the broker's choice."""


def bound(s, weights=("1", "1"), **arguments):
    s.exchange_declare(s.x, "x-consistent-hash", arguments={key.replace("_", "-"): value for key, value in arguments.items()})
    for name, weight in zip([s.q, s.dead], weights, strict=False):
        s.declare(name)
        s.queue_bind(name, s.x, weight)


def shares(s, send):
    """Sends each of 40 values twice. Returns the sets of values that the two queues get."""
    for value in [*range(40)] * 2:
        send(str(value))
    received = [s.consume(name, auto_ack=True) for name in (s.q, s.dead)]
    return [set(it) for it in s.bodies(80, *received)]


def spread(s, send, **arguments):
    bound(s, **arguments)
    one, other = shares(s, send)
    return bool(one), bool(other), len(one | other), len(one & other)


def weighted(s):
    bound(s, ("1", "50"))
    one, other = shares(s, lambda it: s.send([it], s.x, it))
    return len(one) < len(other)


CASES = {
    "hash: routing key": lambda s: spread(s, lambda it: s.send([it], s.x, it)),
    "hash: header": lambda s: spread(s, lambda it: s.send([it], s.x, "same", headers={"user": it}), hash_header="user"),
    "hash: number in a header": lambda s: spread(s, lambda it: s.send([it], s.x, "same", headers={"user": int(it)}), hash_header="user"),
    "hash: missing header": lambda s: sorted(spread(s, lambda it: s.send([it], s.x, it), hash_header="user")[:2]),
    "hash: message id": lambda s: spread(s, lambda it: s.send([it], s.x, "same", message_id=it), hash_property="message_id"),
    "hash: timestamp": lambda s: spread(s, lambda it: s.send([it], s.x, "same", timestamp=int(it)), hash_property="timestamp"),
    "hash: weights": weighted,
    "hash: no binding": lambda s: (bound(s, ()), s.send("a", s.x)),
    "hash: weight of 0": lambda s: bound(s, ["0"]),
    "hash: weight that is no number": lambda s: bound(s, ["many"]),
    "hash: unknown property": lambda s: bound(s, hash_property="app_id"),
    "hash: header and property": lambda s: bound(s, hash_header="a", hash_property="message_id"),
}
