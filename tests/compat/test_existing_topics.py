"""Programs create their topics at each start."""

import json
import subprocess

from confluent_kafka import KafkaError
from confluent_kafka.admin import AdminClient, NewTopic
from secured import PATIENCE
from test_security import grpcurl


def metadata_index(cluster):
    call = [grpcurl(), "-plaintext", cluster.nodes[1]["grpc"], "duramen.v1.AdminService/DescribeCluster"]
    return int(json.loads(subprocess.check_output(call, timeout=PATIENCE))["metadataIndex"])


def test_taken_names_of_a_request_share_their_look_at_the_metadata(cluster):
    admin = AdminClient({"bootstrap.servers": cluster.kafka})
    topics = [NewTopic(f"taken-{it}", 1, 1) for it in range(20)]
    for created in admin.create_topics(topics).values():
        created.result()
    before = metadata_index(cluster)
    errors = {it.exception().args[0].code() for it in admin.create_topics(topics).values()}
    assert errors == {KafkaError.TOPIC_ALREADY_EXISTS}
    assert metadata_index(cluster) - before < len(topics) / 2
