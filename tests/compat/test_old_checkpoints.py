"""Starts a node on a checkpoint like those that c73e512 could write after a disk error."""

import struct
import zlib

import grpc
from old_data.basic_state import append, batch, create
from old_data.nodes import Nodes
from secured import PROGRAM


def add_truncated_batch(path):
    """Lets the checkpoint know a second batch of its producer, which the log does not have."""
    stored = path.read_bytes()
    checkpoint = grpc.protos("duramen/internal/v1/storage.proto").Checkpoint.FromString(stored[36:])
    checkpoint.trusted = False
    checkpoint.state.producers[0].runs.add(base_sequence=1, records=1, base_offset=1)
    checked = stored[12:36] + checkpoint.SerializeToString()
    path.write_bytes(stored[:4] + struct.pack("<II", checkpoint.ByteSize(), zlib.crc32(checked)) + checked)


def test_retry_of_a_batch_that_only_an_old_checkpoint_knows_is_stored(tmp_path):
    with Nodes(PROGRAM, tmp_path, full=False) as nodes:
        nodes.start([1])
        create(nodes, "payments", replicas=1)
        producer = nodes.call("Log", "InitProducer").producer_id
        batches = [batch([{"value": f"payment {it}".encode()}], producer=producer, sequence=it) for it in range(2)]
        append(nodes, "payments", batches[:1])
        nodes.stop([1])
        add_truncated_batch(*tmp_path.glob("1/partitions/*/checkpoint-*"))
        nodes.start([1])
        nodes.produce("payments", ["other"])
        append(nodes, "payments", batches)
        assert nodes.run("consume payments").splitlines() == ["payment 0", "other", "payment 1"]
