import sys

import grpc
from duramen.v1 import log_pb2, log_pb2_grpc

server, topic, *values = sys.argv[1:]
log = log_pb2_grpc.LogServiceStub(grpc.insecure_channel(server))
records = [{"value": value.encode()} for value in values]
response = log.Produce(log_pb2.ProduceRequest(topic=topic, partition=0, records={"records": records}))
print("stored at offset", response.ack.base_offset)
