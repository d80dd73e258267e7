"""Checks `duramen import kafka`. The source is a cluster of Duramen, which clients cannot tell from Kafka."""

import json
import os
import subprocess

import confluent_kafka as ck
from confluent_kafka import admin as ck_admin
from conftest import Cluster


def import_command(source, target, topic):
    program = os.environ.get("DURAMEN", "duramen")
    command = [program, "import", "kafka", "--from", source.kafka, "--topics", topic]
    return command + ["--servers", target.grpc, "--json"]


def import_topic(source, target, topic):
    command = import_command(source, target, topic)
    done = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=60)
    return json.loads(done.stdout)


def produce(cluster, topic, numbers):
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "compression.type": "zstd"})
    for number in numbers:
        value = None if number % 7 == 0 else b"value %d" % number
        headers = [("same", b"1"), ("same", None)]
        producer.produce(topic, partition=number % 2, key=b"%d" % number, value=value, headers=headers)
    assert producer.flush(30) == 0


def records(cluster, topic, first):
    """All records of a topic from these offsets on, without the offsets."""
    consumer = ck.Consumer({"bootstrap.servers": cluster.kafka, "group.id": "reader"})
    found = {}
    for partition, offset in first.items():
        _, end = consumer.get_watermark_offsets(ck.TopicPartition(topic, partition), timeout=20)
        consumer.assign([ck.TopicPartition(topic, partition, offset)])
        found[partition] = [consumer.consume(1, timeout=20)[0] for _ in range(offset, end)]
        assert all(message.error() is None for message in found[partition])
    consumer.close()
    return {
        partition: [(it.key(), it.value(), it.headers(), it.timestamp()) for it in messages]
        for partition, messages in found.items()
    }


def committed(cluster, topic, group):
    consumer = ck.Consumer({"bootstrap.servers": cluster.kafka, "group.id": group})
    found = consumer.committed([ck.TopicPartition(topic, partition) for partition in (0, 1)], timeout=20)
    consumer.close()
    return [partition.offset for partition in found]


def save_progress(source, target, topic, text, offset=0):
    """The client appends a zero byte, so the text must end with the optional id of the topic."""
    admin = ck_admin.AdminClient({"bootstrap.servers": source.kafka})
    consumer = ck.Consumer({"bootstrap.servers": target.kafka, "group.id": f"import.{admin.list_topics(timeout=20).cluster_id}"})
    consumer.commit(offsets=[ck.TopicPartition(topic, 0, offset, text)], asynchronous=False)
    consumer.close()


def test_topic_and_its_groups_are_imported(cluster, name):
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    new = ck_admin.NewTopic(name, num_partitions=2, config={"retention.ms": "86400000"})
    admin.create_topics([new])[name].result(timeout=20)
    produce(cluster, name, range(400))
    # The first partition does not begin at 0 any more.
    deleted = admin.delete_records([ck.TopicPartition(name, 0, 50)])
    for outcome in deleted.values():
        outcome.result(timeout=20)
    consumer = ck.Consumer({"bootstrap.servers": cluster.kafka, "group.id": name})
    offsets = [ck.TopicPartition(name, 0, 80), ck.TopicPartition(name, 1, 90)]
    consumer.commit(offsets=offsets, asynchronous=False)
    consumer.close()
    other = Cluster(1)
    try:
        done = import_topic(cluster, other, name)
        assert (done["written"], done["total"], done["offsets"]) == (350, 350, 2)
        produce(cluster, name, range(400, 420))
        done = import_topic(cluster, other, name)
        assert (done["written"], done["total"]) == (20, 370)
        assert records(other, name, {0: 50, 1: 0}) == records(cluster, name, {0: 50, 1: 0})
        assert committed(other, name, name) == [80, 90]
    finally:
        other.stop()


def test_import_resumes_if_its_last_progress_was_not_saved(cluster, name, request):
    other = Cluster(1)
    request.addfinalizer(other.stop)
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    admin.create_topics([ck_admin.NewTopic(name, 1)])[name].result(timeout=20)
    produce(cluster, name, [2, 4])
    import_topic(cluster, other, name)
    save_progress(cluster, other, name, "records=0 topic=")
    produce(cluster, name, [6])
    done = import_topic(cluster, other, name)
    assert (done["written"], done["total"]) == (1, 3)
    assert records(other, name, {0: 0}) == records(cluster, name, {0: 0})


def test_import_resumes_if_it_is_killed_before_the_first_acknowledgement(cluster, name, tmp_path):
    plan = tmp_path / "plan.toml"
    plan.write_text('[[fault]]\nkind = "late_ack"\ndelay = "20s"\n')
    other = Cluster(1, "--faults", str(plan))
    try:
        for servers in (cluster.kafka, other.kafka):
            admin = ck_admin.AdminClient({"bootstrap.servers": servers})
            admin.create_topics([ck_admin.NewTopic(name, 1)])[name].result(timeout=20)
        produce(cluster, name, [0, 2])
        # An import that has begun to renumber records continues with a producer.
        producer = ck.Producer({"bootstrap.servers": other.kafka, "acks": 0})
        producer.produce(name, None)
        assert producer.flush(30) == 0
        save_progress(cluster, other, name, "first=0 source=1 topic=", offset=1)
        consumer = ck.Consumer({"bootstrap.servers": other.kafka, "group.id": "reader"})
        consumer.assign([ck.TopicPartition(name, 0, 0)])
        assert consumer.poll(30).offset() == 0
        with subprocess.Popen(import_command(cluster, other, name)) as first:
            copied = consumer.poll(30)
            first.kill()
        consumer.close()
        assert (copied.value(), first.returncode) == (b"value 2", -9)
        done = import_topic(cluster, other, name)
        assert (done["written"], done["total"]) == (0, 2)
    finally:
        other.stop()


def test_batches_fit_the_imported_limit(cluster, name):
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    new = ck_admin.NewTopic(name, 1, config={"max.message.bytes": "4096"})
    admin.create_topics([new])[name].result(timeout=20)
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "batch.size": 3000})
    for _ in range(200):
        producer.produce(name, os.urandom(1000))
    assert producer.flush(30) == 0
    other = Cluster(1)
    try:
        assert import_topic(cluster, other, name)["written"] == 200
    finally:
        other.stop()


def test_import_stops_if_the_target_has_other_records_than_the_source(cluster, name):
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    admin.create_topics([ck_admin.NewTopic(name, 1)])[name].result(timeout=20)
    produce(cluster, name, [2])
    other = Cluster(1)
    try:
        import_topic(cluster, other, name)
        produce(cluster, name, [4, 6])
        produce(other, name, [8])
        done = subprocess.run(import_command(cluster, other, name), capture_output=True, timeout=60)
        assert done.returncode == 1 and b"other records" in done.stderr
    finally:
        other.stop()


def test_cluster_is_not_imported_into_itself(cluster, name):
    done = subprocess.run(import_command(cluster, cluster, name), capture_output=True, timeout=60)
    assert done.returncode == 2 and b"the same cluster" in done.stderr


def test_settings_for_timestamps_do_not_apply_to_imported_records(cluster, name, request):
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    config = {"message.timestamp.type": "LogAppendTime", "message.timestamp.before.max.ms": "0"}
    admin.create_topics([ck_admin.NewTopic(name, 2, config=config)])[name].result(timeout=20)
    produce(cluster, name, range(10))
    other = Cluster(1)
    request.addfinalizer(other.stop)
    assert import_topic(cluster, other, name)["written"] == 10
    before, after = ([timestamp[1] for *_, timestamp in records(it, name, {0: 0})[0]] for it in (cluster, other))
    assert before == after


def test_import_names_an_open_transaction_and_refuses_a_topic_that_was_created_again(cluster, name, request):
    other = Cluster(1)
    request.addfinalizer(other.stop)
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    admin.create_topics([ck_admin.NewTopic(name, 1)])[name].result(timeout=20)
    produce(cluster, name, [2])
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "transactional.id": name})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce(name, "open")
    assert producer.flush(30) == 0
    produce(cluster, name, [4])
    assert b"holds back 2 offsets" in subprocess.run(import_command(cluster, other, name), capture_output=True, timeout=60).stderr
    producer.abort_transaction(30)
    admin.delete_topics([name])[name].result(timeout=20)
    admin.create_topics([ck_admin.NewTopic(name, 1)])[name].result(timeout=20)
    produce(cluster, name, [6, 8])
    done = subprocess.run(import_command(cluster, other, name), capture_output=True, timeout=60)
    assert done.returncode == 1 and b"other records" in done.stderr


def test_later_import_names_settings_that_have_changed(cluster, name, request):
    other = Cluster(1)
    request.addfinalizer(other.stop)
    for side, days in [(cluster, 90), (other, 7)]:
        admin = ck_admin.AdminClient({"bootstrap.servers": side.kafka})
        admin.create_topics([ck_admin.NewTopic(name, 1, config={"retention.ms": f"{days}d"})])[name].result(timeout=20)
    done = subprocess.run(import_command(cluster, other, name), capture_output=True, text=True, timeout=60)
    assert done.returncode == 0 and done.stderr.count("in Kafka, but") == 1
    assert "retention.ms is 7776000000 in Kafka, but 604800000 here" in done.stderr
