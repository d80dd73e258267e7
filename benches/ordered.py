# mypy: disable-error-code="import-not-found"
"""Times 1,000 messages with one ordering key or FIFO group, and without, on three nodes.

usage: python benches/ordered.py PROGRAM    (needs boto3 and google-cloud-pubsub)
"""

import json
import os
import queue
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial

import boto3
from google.cloud import pubsub_v1

COUNT, PAIRS = 1000, 5


def sqs(name: str, is_ordered: bool) -> float:
    client = boto3.client("sqs", region_name="us-east-1", aws_access_key_id="any", aws_secret_access_key="any")
    attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true"} if is_ordered else {}
    url = client.create_queue(QueueName=name + ".fifo" * is_ordered, Attributes=attributes)["QueueUrl"]
    group = {"MessageGroupId": "one"} if is_ordered else {}
    for first in range(0, COUNT, 10):
        client.send_message_batch(QueueUrl=url, Entries=[{"Id": str(it), "MessageBody": str(it), **group} for it in range(first, first + 10)])
    started, left = time.monotonic(), COUNT
    while left:
        messages = client.receive_message(QueueUrl=url, MaxNumberOfMessages=10)["Messages"]
        client.delete_message_batch(QueueUrl=url, Entries=[{"Id": it["Body"], "ReceiptHandle": it["ReceiptHandle"]} for it in messages])
        left -= len(messages)
    return time.monotonic() - started


def pull(client: pubsub_v1.SubscriberClient, subscription: str) -> None:
    left = COUNT
    while left:
        ids = [it.ack_id for it in client.pull(subscription=subscription, max_messages=100).received_messages]
        client.acknowledge(subscription=subscription, ack_ids=ids)
        left -= len(ids)


def stream(client: pubsub_v1.SubscriberClient, subscription: str) -> None:
    requests: queue.Queue[dict[str, object] | None] = queue.Queue()
    requests.put({"subscription": subscription, "stream_ack_deadline_seconds": 60, "max_outstanding_messages": 100})
    left = COUNT
    for response in client.transport.streaming_pull(map(pubsub_v1.types.StreamingPullRequest, iter(requests.get, None)), timeout=60):
        requests.put({"ack_ids": [it.ack_id for it in response.received_messages]})
        left -= len(response.received_messages)
        if not left:
            requests.put(None)


def callback(client: pubsub_v1.SubscriberClient, subscription: str) -> None:
    handled = threading.Semaphore(0)

    def handle(message: pubsub_v1.subscriber.message.Message) -> None:
        message.ack()
        handled.release()

    running = client.subscribe(subscription, handle)
    assert all(handled.acquire(timeout=60) for _ in range(COUNT))
    running.cancel()


def pubsub(consume: Callable[[pubsub_v1.SubscriberClient, str], None], name: str, is_ordered: bool) -> float:
    publisher = pubsub_v1.PublisherClient(publisher_options=pubsub_v1.types.PublisherOptions(enable_message_ordering=True))
    subscriber, topic, subscription = pubsub_v1.SubscriberClient(), f"projects/p/topics/{name}", f"projects/p/subscriptions/{name}"
    publisher.create_topic(name=topic)
    subscriber.create_subscription({"name": subscription, "topic": topic, "enable_message_ordering": is_ordered})
    for sent in [publisher.publish(topic, b"%d" % it, "one" * is_ordered) for it in range(COUNT)]:
        sent.result()
    started = time.monotonic()
    consume(subscriber, subscription)
    return time.monotonic() - started


def main() -> None:
    rows: dict[str, Callable[[str, bool], float]] = {"sqs": sqs, **{f"pubsub-{it.__name__}": partial(pubsub, it) for it in (pull, stream, callback)}}
    with subprocess.Popen([sys.argv[1], *"dev --nodes 3 --port 0 --json".split()], stdout=subprocess.PIPE) as cluster:
        try:
            for event in map(json.loads, cluster.stdout or []):
                if event["event"] == "ready":
                    break
                if event["event"] == "node":
                    os.environ.update(PUBSUB_EMULATOR_HOST=event["pubsub"], AWS_ENDPOINT_URL=f"http://{event['sqs']}")
            os.environ.update(AWS_EC2_METADATA_DISABLED="true", NO_GCE_CHECK="true")
            for row, measure in rows.items():
                pairs = [[measure(f"{row}-{pair}-{it}", it) for it in (False, True)] for pair in range(PAIRS)]
                plain, ordered = (statistics.median(it) for it in zip(*pairs, strict=True))
                print(f"{row:16} {plain:6.2f} s without a key, {ordered:6.2f} s with one: {ordered / plain:.1f} times", flush=True)
        finally:
            cluster.terminate()


if __name__ == "__main__":
    main()
