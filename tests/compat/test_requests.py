"""Requests that a node cannot read."""

import socket
import struct

from secured import HOST, KAFKA, PATIENCE, Servers, wait_for


def test_log_names_a_request_that_is_too_large(tmp_path):
    with Servers(tmp_path, 1) as servers:
        servers.start([1], "off")
        with socket.create_connection((HOST, servers.port(1, KAFKA)), PATIENCE) as connection:
            connection.sendall(struct.pack(">ih", 50_000_000, 3))
            assert connection.recv(1) == b""
        wait_for(lambda: "a frame of 50000000 bytes" in servers.read("1.log"))
