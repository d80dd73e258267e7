"""Sends and receives messages with the official client of Azure Storage Queue."""

import base64
import os
import time
from contextlib import suppress

from azure.core.exceptions import ResourceNotFoundError
from azure.storage.queue import LinearRetry, QueueServiceClient

BATCH = 32
BINARY = "data:application/octet-stream;base64,"
# Duramen without security accepts any account. For an emulator, set AZURE_STORAGE_KEY to the key of this one.
ACCOUNT = "devstoreaccount1"


def connect(address, key=None, ca=None, attempts=10):
    account, secret = key or (ACCOUNT, os.environ.get("AZURE_STORAGE_KEY", "YW55"))
    url = f"{'https' if ca else 'http'}://{address}/{account}"
    # By default, the client waits 15 seconds before its first retry.
    retry = LinearRetry(backoff=1, retry_total=attempts - 1, retry_status=attempts - 1, random_jitter_range=0)
    credential = {"account_name": account, "account_key": secret}
    options = {"connection_verify": ca} if ca else {}
    return QueueServiceClient(url, credential, retry_policy=retry, **options)


class Client:
    """Azure has neither keys nor headers. A sent body must be text, and a received one may be binary."""

    def __init__(self, address, name):
        self.service = connect(address)
        self.queue = self.service.get_queue_client(name)

    def create(self):
        self.queue.create_queue()

    def send(self, messages):
        return [self.queue.send_message(message["body"].decode()).id for message in messages]

    def receive(self, count_max):
        pages = self.queue.receive_messages(messages_per_page=min(count_max, BATCH)).by_page()
        received = list(next(pages, []))
        for message in received:
            # A deletion is repeated if its leader dies before it answers, and may then find no message.
            with suppress(ResourceNotFoundError):
                self.queue.delete_message(message)
        if not received:
            # The protocol has no long polling.
            time.sleep(0.1)
        return [dict(body=_body(it.content or ""), key=None, headers={}, id=it.id) for it in received]

    def close(self):
        self.service.close()


def _body(text):
    return base64.b64decode(text.removeprefix(BINARY)) if text.startswith(BINARY) else text.encode()
