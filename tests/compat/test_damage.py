"""Checks that Kafka clients get no damaged records. librdkafka does not verify checksums by default."""

import confluent_kafka as ck
from conftest import Cluster
from test_compaction import create, produce


def test_record_that_is_damaged_after_a_read_is_not_served(request, tmp_path, name):
    cluster = Cluster(1, "--dir", str(tmp_path))
    request.addfinalizer(cluster.stop)
    create(cluster, name, {"segment.bytes": "65536", "max.message.bytes": "16384"})
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "batch.size": 16000})
    assert not produce(producer, name, [(b"key", b"pay 100")])
    # The first record leaves the node's memory, and is read through a mapping.
    assert not produce(producer, name, [(b"", bytes(15000))] * 600)

    def first_value(patience):
        consumer = ck.Consumer({"bootstrap.servers": cluster.kafka, "group.id": name})
        consumer.assign([ck.TopicPartition(name, 0, 0)])
        message = consumer.poll(patience)
        consumer.close()
        return message and not message.error() and message.value()

    assert first_value(60) == b"pay 100"
    [segment] = [it for it in tmp_path.glob(f"*/partitions/*/{0:020}.log") if b"pay 100" in it.read_bytes()]
    with segment.open("r+b") as file:
        file.seek(segment.read_bytes().index(b"pay 100"))
        file.write(b"pay 900")
    assert not first_value(2)
