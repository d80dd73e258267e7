import duramen

with duramen.connect() as client, client.group_consumer("billing", ["orders"]) as consumer:
    for record in consumer:
        print(record.key, record.value, flush=True)
