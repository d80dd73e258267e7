"""The data and the traffic of an imaginary shop, for the screenshots."""

import io
import json
import math
import random
import time

import fastavro
from confluent_kafka import Consumer, Producer

TOPICS = {"orders": 4, "payments": 2, "page-views": 2, "inventory": 1, "shipments": 1, "emails": 2, "thumbnails": 1}
CITIES = [("Lisbon", "PT"), ("Oslo", "NO"), ("Leipzig", "DE"), ("Lyon", "FR"), ("Turin", "IT"), ("Gdańsk", "PL")]
PRODUCTS = ["oak-shelf", "walnut-desk", "ash-stool", "cedar-chest", "birch-lamp", "elm-bench"]
NAMES = ["ana", "ben", "chloe", "dario", "edda", "femi", "greta", "hugo"]
PAYMENT = {
    "type": "record",
    "name": "Payment",
    "fields": [
        {"name": "order", "type": "string"},
        {"name": "cents", "type": "long"},
        {"name": "method", "type": "string"},
    ],
}
MAILER = """sh -c 'case $(cat) in
    *@old.*) echo 550 mailbox does not exist >&2; exit 1;;
    *gift-card*) echo template gift-card is missing >&2; exit 1;;
esac'"""


class Shop:
    """Fills a cluster. The group `billing` stops committing, and some emails become dead letters."""

    def __init__(self, nodes):
        self.nodes, self.random, self.number = nodes, random.Random(1), 48_000
        for topic, partitions in TOPICS.items():
            nodes.topic(topic, partitions)
        nodes.command("topic alter orders --config retention.ms=2592000000")
        nodes.command("queue create emails")
        nodes.command("queue create thumbnails")
        self.schema_id = nodes.register("payments-value", PAYMENT)
        self.producer = Producer({**nodes.kafka(), "linger.ms": 50, "partitioner": "murmur2_random"})
        now = time.time()
        for minutes in range(3 * 24 * 60, 0, -10):
            self.order(now - minutes * 60)
        for number in range(36):
            self.email(number)
        self.producer.flush()
        nodes.command(f"queue work emails --count 36 -- {MAILER}")
        nodes.command("group reset monthly-report --topic payments --to-time 2h")
        for topic, group in [("orders", "search-indexer"), ("page-views", "analytics"), ("payments", "fraud-check")]:
            nodes.background(f"consume {topic} --group {group} --follow")
        nodes.background("queue work thumbnails -- sleep 5")
        settings = {
            "group.id": "billing",
            "client.id": "billing",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
        self.billing = Consumer({**nodes.kafka(), **settings})
        self.billing.subscribe(["orders"])

    def order(self, at):
        self.number += 1
        key, (city, country), pick = f"order-{self.number}", self.random.choice(CITIES), self.random.choice
        items = [{"sku": sku, "quantity": pick([1, 1, 2, 4])} for sku in self.random.sample(PRODUCTS, pick([1, 2]))]
        cents, kind = self.random.randrange(1900, 90_000), pick(["placed"] * 6 + ["paid"] * 3 + ["refunded"])
        order = {
            "status": kind,
            "total": cents / 100,
            "customer": {"id": 9007199254740993 + self.number, "city": city, "country": country},
            "items": items,
        }
        headers = {"type": kind, "trace-id": f"{self.random.getrandbits(64):016x}"}
        self.send("orders", key, order, headers=headers, timestamp=int(at * 1000))
        payment = io.BytesIO()
        fastavro.schemaless_writer(
            payment, PAYMENT, {"order": key, "cents": cents, "method": pick(["card", "invoice"])}
        )
        self.producer.produce(
            "payments", b"\0" + self.schema_id.to_bytes(4) + payment.getvalue(), key, timestamp=int(at * 1000)
        )
        if self.number % 3 == 0:
            self.send("shipments", key, {"carrier": pick(["rail", "road"]), "to": city})
            self.send("inventory", items[0]["sku"], {"stock": self.random.randrange(200)})

    def email(self, number):
        address = f"{self.random.choice(NAMES)}@{'old.' * (number % 9 == 4)}example.com"
        self.send(
            "emails",
            f"order-{self.number - number}",
            {"to": address, "template": "gift-card" if number % 14 == 7 else "receipt"},
        )

    def send(self, topic, key, value, **options):
        self.producer.produce(topic, json.dumps(value, separators=(",", ":"), ensure_ascii=False), key, **options)

    def trade(self, seconds, stop):
        """Produces until `stop` is set. `billing` commits only during the first half of the seconds."""
        started, step = time.time(), 0
        while not stop.wait(2):
            step, share = step + 1, (time.time() - started) / seconds
            load = (
                1
                + 0.25 * math.sin(share * 9)
                + 0.9 * math.exp(-(((share - 0.62) * 9) ** 2))
                + self.random.uniform(-0.15, 0.15)
            )
            for _ in range(int(24 * load)):
                self.order(time.time())
            for _ in range(int(200 * load)):
                self.send(
                    "page-views",
                    f"visitor-{self.random.randrange(5000)}",
                    {"path": f"/products/{self.random.choice(PRODUCTS)}"},
                )
            if step % 3 == 0:
                self.send("thumbnails", None, {"image": f"upload-{step}.jpg"})
            self.producer.poll(0)
            if self.billing.consume(10_000, 0) and share < 0.5:
                self.billing.commit()
        self.billing.close()
