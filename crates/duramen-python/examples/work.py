import duramen


def ship(message: duramen.Message) -> None:
    print(message.key, message.value, flush=True)


with duramen.connect() as client:
    client.admin.create_queue("shipping", ["orders"], config={"start": "earliest", "order": "key"}, exist_ok=True)
    with client.worker("shipping") as worker:
        worker.run(ship)
