"""Sends single requests of Kafka's protocol, without a client's checks and retries."""

import gzip
import socket
import struct

from google_crc32c import value as crc32c
from kafka.protocol import admin, consumer, metadata, producer, sasl
from kafka.record.default_records import DefaultRecordBatch
from kafka.record.util import encode_varint

from differential import newer_messages

MESSAGES = {name: it for module in (admin, consumer, metadata, producer, sasl) for name, it in vars(module).items()}
CLOSED = {"error_code": "connection closed"}

# A time in the past, in milliseconds.
TIME = 1_700_000_000_000
GZIP, APPEND_TIME, TRANSACTIONAL, CONTROL = 1, 8, 16, 32


def build(kind, fields):
    """Turns nested dictionaries into a message."""

    def convert(field, value):
        if value is not None and field.is_struct_array():
            return [build(field.data_class, it) for it in value]
        return build(field.data_class, value) if isinstance(value, dict) else value

    return kind(**{name: convert(kind.fields[name], value) for name, value in fields.items()})


def encode(api, version, fields):
    request = build(MESSAGES[f"{api}Request"], fields)
    request.API_VERSION = version
    request.with_header(client_id="differential")
    return request.encode(version=version, header=True, framed=True)


def decode(api, version, response):
    return MESSAGES[f"{api}Response"].decode(response, version=version, header=True).to_dict(json=False)


class Node:
    """A connection that is opened again after the node has closed it."""

    def __init__(self, address):
        host, port = address.split(":")
        self.address, self.socket = (host, int(port)), None

    def close(self):
        if self.socket:
            self.socket.close()
        self.socket = None

    def call(self, api, version, **fields):
        write, read = (encode, decode) if f"{api}Request" in MESSAGES else (newer_messages.encode, newer_messages.decode)
        response = self.exchange(write(api, version, fields))
        return read(api, version, response) if response else CLOSED

    def exchange(self, request):
        """Returns the encoded response, which is empty if the node has closed the connection."""
        try:
            self.socket = self.socket or socket.create_connection(self.address, timeout=90)
            self.socket.sendall(request)
            with self.socket.makefile("rb") as stream:
                response = stream.read(int.from_bytes(stream.read(4)))
        except ConnectionError:
            response = b""
        if not response:
            self.close()
        return response


def varint(number):
    encoded = bytearray()
    encode_varint(number, encoded.append)
    return bytes(encoded)


def sized(data):
    return varint(-1) if data is None else varint(len(data)) + data


def batch(times=(TIME,), key=b"k", value=b"v", attributes=0, writer=(-1, -1, -1), **header):
    """Returns a batch with a record for each time. `header` replaces fields with wrong values."""
    records = b"".join(sized(b"\0" + varint(time - times[0]) + varint(at) + sized(key) + sized(value) + varint(0)) for at, time in enumerate(times))
    fields = {"last_delta": len(times) - 1, "max_time": max(times, default=-1), "count": len(times), "offset": 0, "magic": 2, **header}
    body = struct.pack(">hiqqqhii", attributes, fields["last_delta"], times[0] if times else -1, fields["max_time"], *writer, fields["count"])
    body += gzip.compress(records, mtime=0) if attributes & 7 == GZIP else records
    return struct.pack(">qiibI", fields["offset"], len(body) + 9, -1, fields["magic"], fields.get("crc", crc32c(body))) + body


def batches(data):
    """Describes fetched batches. Like clients, it ignores an incomplete one at the end."""
    data, found = bytes(data or b""), []
    while len(data) >= (size := 12 + int.from_bytes(data[8:12])):
        assert crc32c(data[21:size]) == int.from_bytes(data[17:21])
        it, data = DefaultRecordBatch(data[:size]), data[size:]
        records = [[record.offset, record.timestamp, record.key, record.value and len(record.value)] for record in it]
        found.append({"attributes": it.attributes, "leader_epoch": it.leader_epoch, "max_timestamp": it.max_timestamp, "contents": records})
    return found
