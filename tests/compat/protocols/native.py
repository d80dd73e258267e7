"""Sends and receives messages with stubs that were generated from Duramen's own gRPC files."""

import uuid

import grpc
from duramen.v1 import log_pb2, log_pb2_grpc, queue_pb2, queue_pb2_grpc


class Client:
    """A client of the queue `name`. It writes to partition 0 of the topic with the same name."""

    def __init__(self, address, name):
        self.channel, self.name = grpc.insecure_channel(address), name
        self.log = log_pb2_grpc.LogServiceStub(self.channel)
        self.queues = queue_pb2_grpc.QueueServiceStub(self.channel)

    def send(self, messages):
        ids, records = [uuid.uuid4().hex for _ in messages], []
        for id, it in zip(ids, messages):
            pairs = {**it["headers"], "message-id": id}.items()
            headers = [{"key": name, "value": value.encode()} for name, value in pairs]
            records.append({"key": it["key"] and it["key"].encode(), "value": it["body"], "headers": headers})
        repeat(self.log.Produce, log_pb2.ProduceRequest(topic=self.name, records={"records": records}))
        return ids

    def receive(self, count_max):
        request = queue_pb2.ReceiveRequest(queue=self.name, max_messages=count_max, max_wait_ms=1000)
        messages = repeat(self.queues.Receive, request).messages
        if messages:
            settlements = [{"receipt": it.receipt} for it in messages]
            repeat(self.queues.Settle, queue_pb2.SettleRequest(queue=self.name, settlements=settlements))
        return [convert(it.record) for it in messages]

    def close(self):
        self.channel.close()


def repeat(method, request):
    """Repeats a call while a leader changes. This may store a record twice."""
    for _ in range(10):
        try:
            return method(request, timeout=60)
        except grpc.RpcError as error:
            last = error
    raise last


def convert(record):
    headers = {it.key: it.value.decode(errors="replace") for it in record.headers}
    key = record.key.decode() if record.HasField("key") else None
    return {"body": record.value, "key": key, "id": headers.pop("message-id", None), "headers": headers}
