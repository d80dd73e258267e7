import sys

import grpc
from duramen.v1 import queue_pb2, queue_pb2_grpc

server, queue = sys.argv[1:]
queues = queue_pb2_grpc.QueueServiceStub(grpc.insecure_channel(server))
while True:
    for message in queues.Receive(queue_pb2.ReceiveRequest(queue=queue, max_wait_ms=20_000)).messages:
        print(message.record.value.decode(), flush=True)
        queues.Settle(queue_pb2.SettleRequest(queue=queue, settlements=[{"receipt": message.receipt}]))
