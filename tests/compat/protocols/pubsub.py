"""Sends and receives messages with the official client of Google Cloud Pub/Sub, at Duramen or at an emulator."""

import grpc
from google.api_core.exceptions import DeadlineExceeded
from google.pubsub_v1 import PublisherClient, SubscriberClient
from google.pubsub_v1.services.publisher.transports import PublisherGrpcTransport
from google.pubsub_v1.services.subscriber.transports import SubscriberGrpcTransport

REQUEST_MESSAGES = 1000
REQUEST_BYTES = 4 << 20


class Client:
    """A client of the topic `name`, and of its subscription with the same name."""

    def __init__(self, address, name):
        self.channel = grpc.insecure_channel(address, [("grpc.max_receive_message_length", -1)])
        self.publisher = PublisherClient(transport=PublisherGrpcTransport(channel=self.channel))
        self.subscriber = SubscriberClient(transport=SubscriberGrpcTransport(channel=self.channel))
        self.topic = self.publisher.topic_path("test", name)
        self.subscription = self.subscriber.subscription_path("test", name)

    def create(self):
        self.publisher.create_topic(name=self.topic)
        self.subscriber.create_subscription(name=self.subscription, topic=self.topic)

    def send(self, messages):
        """Publishes the messages in order. Returns the ids that the server has assigned."""
        requests, size = [], 0
        for message in messages:
            if not requests or len(requests[-1]) == REQUEST_MESSAGES or size >= REQUEST_BYTES:
                requests.append([])
                size = 0
            key, headers = message.get("key") or "", message.get("headers") or {}
            requests[-1].append({"data": message["body"], "ordering_key": key, "attributes": headers})
            size += len(message["body"])
        responses = [self.publisher.publish(topic=self.topic, messages=it) for it in requests]
        return [id for response in responses for id in response.message_ids]

    def receive(self, count_max):
        """Returns and acknowledges some messages."""
        try:
            response = self.subscriber.pull(subscription=self.subscription, max_messages=count_max, timeout=2)
        except DeadlineExceeded:
            return []
        received = type(response).pb(response).received_messages
        if received:
            self.subscriber.acknowledge(subscription=self.subscription, ack_ids=[it.ack_id for it in received])
        messages = (it.message for it in received)
        return [
            {"body": it.data, "key": it.ordering_key or None, "headers": dict(it.attributes), "id": it.message_id}
            for it in messages
        ]

    def close(self):
        self.channel.close()
