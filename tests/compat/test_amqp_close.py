"""What a node does with the frames that follow a client's `connection.close`."""

import socket
import time

from pika import frame, spec


def test_client_may_keep_sending_after_its_close(cluster):
    """amqplib sends the publishes that it has buffered, and hangs if its socket is reset."""
    host, port = cluster.nodes[1]["amqp"].removeprefix("amqp://").rsplit(":", 1)
    methods = [
        spec.Connection.StartOk({}, "PLAIN", "\0guest\0guest"),
        spec.Connection.TuneOk(),
        spec.Connection.Open(),
        spec.Connection.Close(200, "", 0, 0),
    ]
    with socket.create_connection((host, int(port)), timeout=30) as client:
        client.sendall(frame.ProtocolHeader().marshal() + b"".join(frame.Method(0, it).marshal() for it in methods))
        received = b""
        while not received.endswith(frame.Method(0, spec.Connection.CloseOk()).marshal()):
            part = client.recv(1 << 16)
            assert part, received
            received += part
        end = time.monotonic() + 2.5
        while time.monotonic() < end:
            client.sendall(frame.Heartbeat().marshal())
            time.sleep(0.1)
        assert client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0
