"""Cases for quorum queues, and for the arguments that only say how to store a queue."""


def next_message(s):
    """A quorum queue of RabbitMQ takes a requeued message back a moment later."""
    found = []
    s.until(lambda: found.append(s.basic_get(s.q)) or found[-1][0])
    return found[-1]


def delivery_counts(s, kind="quorum", **arguments):
    s.declare(queue_type=kind, **arguments)
    s.send("a")
    counts = []
    for give_back in [lambda: s.basic_nack(1), lambda: s.basic_reject(2), lambda: s.basic_recover(requeue=True), lambda: s.basic_ack(4)]:
        method, properties, _ = next_message(s)
        counts.append((method.redelivered, (properties.headers or {}).get("x-delivery-count")))
        give_back()
    return counts


def deliveries_until_death(s, **arguments):
    """Gives up after 30."""
    s.with_dead_letters(queue_type="quorum", **arguments)
    s.send("a")
    received = s.consume()
    for count in range(1, 31):
        s.until(lambda count=count: len(received) >= count or s.counts(s.dead)[0])
        if len(received) < count:
            return len(received), s.dead_letters(1)
        s.basic_nack(count)
    return "alive"


def priorities(s, **arguments):
    s.declare(queue_type="quorum", **arguments)
    s.send("abcdef")
    s.send("h", priority=9)
    s.send("m", priority=4)
    return s.drain()


CASES = {
    "quorum: delivery counts": delivery_counts,
    "quorum: delivery counts with a limit": lambda s: delivery_counts(s, delivery_limit=9),
    "quorum: delivery counts without a limit": lambda s: delivery_counts(s, delivery_limit=-1),
    "classic: delivery counts": lambda s: delivery_counts(s, "classic"),
    "quorum: default limit": deliveries_until_death,
    "quorum: limit of 2": lambda s: deliveries_until_death(s, delivery_limit=2),
    "quorum: no limit": lambda s: deliveries_until_death(s, delivery_limit=-1),
    "quorum: limit of 1000": lambda s: (deliveries_until_death(s, delivery_limit=1000), s.with_dead_letters(queue_type="quorum", delivery_limit=1000)),
    "quorum: priorities": priorities,
    "quorum: priorities with a maximum": lambda s: priorities(s, max_priority=10),
    "quorum: bytes in memory": lambda s: s.declare(queue_type="quorum", max_in_memory_bytes=1000),
    "quorum: auto-delete": lambda s: s.declare(auto_delete=True, queue_type="quorum"),
    "quorum: not durable": lambda s: s.queue_declare(s.q, arguments={"x-queue-type": "quorum"}),
}

for name, value in {"ha_mode": "all", "ha_params": 2, "ha_sync_mode": "automatic"}.items():
    CASES[f"queue.declare {name}"] = lambda s, it={name: value}: s.declare(**it)
for name, value in {"x-expires": 60_000, "x-ha-policy": "all", "x-message-ttl": 1}.items():
    CASES[f"exchange.declare {name}"] = lambda s, it={name: value}: s.exchange_declare(s.x, arguments=it)
