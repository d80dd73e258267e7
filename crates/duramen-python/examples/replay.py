from datetime import UTC, datetime, timedelta

import duramen

now = datetime.now(UTC)
with duramen.connect() as client, client.replay("orders", since=now - timedelta(hours=1), until=now) as records:
    for record in records:
        print(record.key, record.value, flush=True)
