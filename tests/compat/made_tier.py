"""Writes a tier with one record in each object, as docs/internals/format/tier.md describes it.

A node would need minutes to upload thousands of objects.
"""

import base64
import json
import struct
import time
import uuid
import zlib
from typing import NamedTuple

import xxhash
from kafka.record.default_records import DefaultRecordBatchBuilder

CLUSTER, TOPIC = uuid.UUID(int=1), uuid.UUID(int=2)
NOW = int(time.time() * 1000)
PAGE_ITEMS = 32


def varints(*numbers: int) -> bytes:
    encoded = bytearray()
    for number in numbers:
        while number > 127:
            encoded.append(number & 127 | 128)
            number >>= 7
        encoded.append(number)
    return bytes(encoded)


def span(start: int, end: int) -> bytes:
    return varints(start, end, 2 * NOW, 2 * NOW, 2 * NOW, 1, 1)


def key(base: int, end: int) -> str:
    return f"{CLUSTER}/{TOPIC}/0/0-{base:020}-{end:020}-{0:016x}"


class Item(NamedTuple):
    base: int
    start: int
    end: int
    height: int
    position: int
    size: int
    footer: bytes

    def encode(self) -> bytes:
        name = CLUSTER.bytes + TOPIC.bytes + varints(0, 0, self.base, self.end, 0)
        return name + span(self.start, self.end) + varints(self.height, self.position, self.size, len(self.footer), zlib.crc32(self.footer), 0)


def sequence(items: list[Item]) -> bytes:
    return varints(len(items)) + b"".join(it.encode() for it in items)


def make_object(offset: int, position: int) -> tuple[Item, bytes]:
    builder = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, 1000)
    builder.append(0, NOW, None, str(offset).encode(), [])
    batch = struct.pack(">q", offset) + bytes(builder.build()[8:])
    header = span(offset, offset + 1) + varints(len(batch), zlib.crc32(batch))
    block = header + batch
    footer = varints(1, 1) + span(offset, offset + 1) + varints(0, len(block), zlib.crc32(header), 0)
    trailer = struct.pack("<II4s", len(footer), zlib.crc32(footer), b"DTIR")
    return Item(offset, offset, offset + 1, 0, position, len(block), footer), block + footer + trailer


def make_tier(count: int) -> dict[str, bytes]:
    """Returns the files of a tier with the topic `events`. The value of a record is its offset."""
    files: dict[str, bytes] = {}
    items: list[Item] = []
    position = 0
    for offset in range(count):
        while len(items) >= PAGE_ITEMS and items[-PAGE_ITEMS].height == items[-1].height:
            first, page = items[-PAGE_ITEMS], varints(1) + sequence(items[-PAGE_ITEMS:])
            # Each page comes with another upload.
            base = offset + first.height
            items[-PAGE_ITEMS:] = [Item(base, first.start, offset, first.height + 1, first.position, position - first.position, page)]
            files[key(base, offset)] = page
        item, files[key(offset, offset + 1)] = make_object(offset, position)
        items.append(item)
        position += item.size
    objects = varints(1, 0, count, 1) + make_object(0, 0)[0].encode() + sequence(items) + varints(0)
    partition = dict(start=0, end=count, chunks=[], groups={}, ledgers={}, objects=base64.b64encode(objects).decode())
    topic = dict(name="events", id=str(TOPIC), replicas=1, settings={"remote.storage.enable": "true"}, partitions=[partition])
    manifest = json.dumps(dict(id="1" * 32, cluster=str(CLUSTER), time=NOW, producer_id_end=0, topics=[topic], queues=[])).encode()
    files[f"{CLUSTER}/catalog/manifests/00000001"] = f"duramen-backup 2 {xxhash.xxh3_64_hexdigest(manifest)}\n".encode() + manifest
    return files
