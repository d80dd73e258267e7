"""A minimal client of AMQP 1.0, for the frames that no SDK sends. Values are their encoded bytes."""

import socket
import ssl
import struct

OPEN, BEGIN, ATTACH, FLOW, TRANSFER, DISPOSITION, DETACH, END, CLOSE = range(0x10, 0x19)
NULL, TRUE, FALSE = b"\x40", b"\x41", b"\x42"
ACCEPTED = b"\x00\x53\x24"
BATCH = 0x80013700
PART_BYTES = 60_000


def uint(number):
    return struct.pack(">BI", 0x70, number)


def binary(content, code=0xB0):
    return struct.pack(">BI", code, len(content)) + content


def text(content):
    return binary(content.encode(), 0xB1)


def symbol(content):
    return binary(content.encode(), 0xB3)


def timestamp(seconds):
    return struct.pack(">Bq", 0x83, int(seconds * 1000))


def listed(*values, code=0xD0):
    return binary(struct.pack(">I", len(values)) + b"".join(values), code)


def mapped(entries, key=text):
    return listed(*(part for name, value in entries.items() for part in (key(name), value)), code=0xD1)


def section(code, value):
    return bytes([0, 0x53, code]) + value


def described(code, *fields):
    return section(code, listed(*fields))


def message(**properties):
    return section(0x74, mapped(properties)) + section(0x75, binary(b"body"))


def batch(messages):
    return b"".join(section(0x75, binary(it)) for it in messages)


def request(body, **properties):
    """Names an address for the reply, which therefore waits for credit."""
    return described(0x73, *[NULL] * 4, text("replies")) + section(0x74, mapped(properties)) + section(0x77, body)


class Peer:
    """A connection to the first node of a cluster, with one channel. Without a key, it has no login."""

    def __init__(self, cluster, key=None, frame_bytes=65_536, properties=NULL, hostname=NULL):
        host, port = cluster.nodes[1]["amqp"].rsplit(":", 1)
        plain = socket.create_connection((host, port), timeout=60)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = plain
        if ca := cluster.ready.get("ca"):
            self.socket = ssl.create_default_context(cafile=ca).wrap_socket(plain, server_hostname=host)
        self.input = self.socket.makefile("rb")
        self.links = 0
        self.deliveries = 0
        if key:
            self.socket.sendall(b"AMQP\3\1\0\0")
            self.input.read(8)
            self.put(described(0x41, symbol("PLAIN"), binary(b"\0\0" + key.encode())), layer=1)
            self.expect(0x44)
        self.socket.sendall(b"AMQP\0\1\0\0")
        self.input.read(8)
        self.put(described(OPEN, text("test"), hostname, uint(frame_bytes), *[NULL] * 6, properties))
        self.expect(OPEN)
        self.begin(0)

    def close(self):
        self.input.close()
        self.socket.close()

    def put(self, body, channel=0, layer=0):
        self.socket.sendall(struct.pack(">IBBH", 8 + len(body), 2, layer, channel) + body)

    def expect(self, code):
        """Returns the next frame of a kind. Raises the error with which a link or the connection ends."""
        while head := self.input.read(8):
            body = self.input.read(int.from_bytes(head[:4], "big") - 8)
            if body and body[2] == code:
                return body
            if body and body[2] in (DETACH, CLOSE):
                raise ConnectionError(body)
        raise ConnectionError("disconnected")

    def begin(self, channel):
        self.put(described(BEGIN, NULL, uint(0), uint(10**6), uint(10**6)), channel)
        self.expect(BEGIN)

    def attach(self, address, receives=False, name="link", session=None):
        source, target = (address, "replies") if receives else ("test", address)
        filters = [*[NULL] * 6, mapped({"com.microsoft:session-filter": text(session)}, symbol)] if session else []
        ends = described(0x28, text(source), *filters), described(0x29, NULL if target is None else text(target))
        self.put(described(ATTACH, text(name), uint(self.links), TRUE if receives else FALSE, NULL, NULL, *ends))
        self.expect(ATTACH if receives else FLOW)
        self.links += 1
        return self.links - 1

    def give_credit(self, link, count):
        self.put(described(FLOW, uint(0), uint(10**6), uint(0), uint(10**6), uint(link), uint(0), uint(count)))

    def transfer(self, link, payload, format=0, transaction=None):
        state = [NULL, described(0x34, transaction)] if transaction else []
        for start in range(0, len(payload), PART_BYTES):
            more = TRUE if start + PART_BYTES < len(payload) else FALSE
            head = described(TRANSFER, uint(link), uint(self.deliveries), binary(b"tag"), uint(format), FALSE, more, *state)
            self.put(head + payload[start : start + PART_BYTES])
        self.deliveries += 1

    def send(self, link, payload, format=0, transaction=None):
        """Returns the frame with the outcome."""
        self.transfer(link, payload, format, transaction)
        return self.expect(DISPOSITION)
