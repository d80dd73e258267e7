"""Sends and receives messages with boto3, the official client of Amazon SQS."""

import base64

import boto3
from botocore.config import Config

BATCH = 10


def connect(address, key=("any", "any"), ca=None, attempts=10, service="sqs"):
    return boto3.client(
        service,
        endpoint_url=f"{'https' if ca else 'http'}://{address}",
        region_name="us-east-1",
        aws_access_key_id=key[0],
        aws_secret_access_key=key[1],
        verify=ca,
        config=Config(retries={"mode": "standard", "total_max_attempts": attempts}),
    )


class Client:
    """A body must be text that is not empty. A received one may be binary."""

    def __init__(self, address, name):
        self.sqs, self.name, self._url = connect(address), name, None

    def create(self):
        self._url = self.sqs.create_queue(QueueName=self.name)["QueueUrl"]

    @property
    def url(self):
        self._url = self._url or self.sqs.get_queue_url(QueueName=self.name)["QueueUrl"]
        return self._url

    def send(self, messages):
        ids = []
        for first in range(0, len(messages), BATCH):
            entries = [_entry(*it) for it in enumerate(messages[first : first + BATCH])]
            results = _succeeded(self.sqs.send_message_batch(QueueUrl=self.url, Entries=entries))
            ids += [it["MessageId"] for it in sorted(results, key=lambda it: int(it["Id"]))]
        return ids

    def receive(self, count_max):
        received = self.sqs.receive_message(
            QueueUrl=self.url,
            MaxNumberOfMessages=min(count_max, BATCH),
            WaitTimeSeconds=1,
            MessageAttributeNames=["All"],
            MessageSystemAttributeNames=["MessageGroupId"],
        ).get("Messages", [])
        if received:
            entries = [{"Id": str(at), "ReceiptHandle": it["ReceiptHandle"]} for at, it in enumerate(received)]
            _succeeded(self.sqs.delete_message_batch(QueueUrl=self.url, Entries=entries))
        return [_message(it) for it in received]

    def close(self):
        self.sqs.close()


def _succeeded(response):
    if response.get("Failed"):
        raise RuntimeError(response["Failed"])
    return response["Successful"]


def _entry(number, message):
    entry = {"Id": str(number), "MessageBody": message["body"].decode()}
    if headers := message.get("headers"):
        entry["MessageAttributes"] = {name: {"DataType": "String", "StringValue": it} for name, it in headers.items()}
    if message.get("key"):
        entry["MessageGroupId"] = message["key"]
    return entry


def _message(received):
    attributes = received.get("MessageAttributes", {})
    headers = {name: it["StringValue"] for name, it in attributes.items() if "StringValue" in it}
    decode = base64.b64decode if headers.pop("sqs-body-encoding", None) else str.encode
    key = received.get("Attributes", {}).get("MessageGroupId")
    return dict(body=decode(received["Body"]), key=key, headers=headers, id=received["MessageId"])
