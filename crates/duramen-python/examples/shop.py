"""A shop that charges, ships, and refunds what it cannot ship in time. docs/use/shop.md explains how to run it."""

import os
import sys

import duramen
import psycopg
from duramen.inbox import Inbox
from duramen.outbox import Outbox
from duramen.sagas import Saga, Step

DATABASE = os.environ.get("DATABASE", "postgresql:///shop")
outbox = Outbox(DATABASE)
inbox = Inbox(DATABASE, "shop")
checkout = Saga()


@checkout.on("placed")
def placed(step: Step) -> None:
    step.state = {"item": (step.message.value or b"").decode()}
    step.send("billing", "charge", step.state["item"])


@checkout.on("charged")
def charged(step: Step) -> None:
    step.send("shipping", "ship", step.state["item"])
    step.set_timeout("late", 10)


@checkout.on("canceled")
def canceled(step: Step) -> None:
    step.send("billing", "refund", step.state["item"])
    step.complete()


checkout.on("late")(lambda step: step.send("shipping", "cancel"))
checkout.on("shipped")(Step.complete)


def service(message: duramen.Message) -> None:
    """Billing and shipping. Each changes the database and answers in one transaction."""
    order, item = message.key, message.value
    with psycopg.connect(DATABASE) as db:
        if not inbox.accept(db, message):
            return
        match message.header("type"):
            case b"charge":
                db.execute("INSERT INTO charges VALUES (%s)", [order])
                outbox.send(db, "payments", None, key=order, headers={"type": "charged"})
            case b"refund":
                db.execute("INSERT INTO refunds VALUES (%s)", [order])
            case b"ship" if item != b"unicorn":
                db.execute("INSERT INTO parcels VALUES (%s)", [order])
                outbox.send(db, "parcels", None, key=order, headers={"type": "shipped"})
            case b"cancel" if not db.execute("SELECT FROM parcels WHERE id = %s", [order]).rowcount:
                outbox.send(db, "parcels", None, key=order, headers={"type": "canceled"})


def set_up(admin: duramen.Admin) -> None:
    with psycopg.connect(DATABASE) as db:
        db.execute("CREATE TABLE orders (id bytea PRIMARY KEY)")
        for table in "charges", "parcels", "refunds":
            db.execute(f"CREATE TABLE {table} (id bytea); CREATE INDEX ON {table} (id)")
    for topic in "checkout", "billing", "shipping", "orders", "payments", "parcels":
        admin.create_topic(topic, partitions=3)
    admin.create_queue("checkout", "checkout", config={"sessions": "on", "lease": "5s"})
    for commands in "billing", "shipping":
        admin.create_queue(commands, commands, config={"order": "key", "lease": "5s", "max.deliveries": "unlimited"})
    for events in "orders", "payments", "parcels":
        admin.create_queue(f"{events}-to-checkout", events, config={"forward": "checkout"})


with duramen.connect() as client:
    match sys.argv[1:]:
        case ["setup"]:
            set_up(client.admin)
        case ["order", item, *orders]:
            with psycopg.connect(DATABASE) as db:
                for order in orders:
                    if db.execute("INSERT INTO orders VALUES (%s) ON CONFLICT DO NOTHING", [order.encode()]).rowcount:
                        outbox.send(db, "orders", item, key=order, headers={"type": "placed"})
        case ["relay"]:
            outbox.relay(client, lease=3).run()
        case ["checkout" | "billing" | "shipping" as queue]:
            with client.worker(queue, with_state=queue == "checkout") as worker:
                worker.run(checkout if queue == "checkout" else service)
        case _:
            sys.exit("usage: shop.py setup | order ITEM ID... | relay | checkout | billing | shipping")
