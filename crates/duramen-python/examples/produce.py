import sys

import duramen

with duramen.connect() as client:
    client.admin.create_topic("orders", partitions=6, exist_ok=True)
    with client.producer("orders") as producer:
        for line in sys.stdin:  # such as "ada:a book"
            customer, order = line.rstrip().split(":", 1)
            producer.send(order, key=customer)
