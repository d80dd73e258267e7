"""The options of kafka-topics.sh that librdkafka's suite uses, so that the suite needs no Java."""

import argparse

from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

parser = argparse.ArgumentParser(description=__doc__)
for action in ["--create", "--alter", "--delete"]:
    parser.add_argument(action, action="store_true")
parser.add_argument("--bootstrap-server", required=True)
parser.add_argument("--topic", required=True)
parser.add_argument("--partitions", type=int, default=-1)
parser.add_argument("--replication-factor", type=int, default=-1)
parser.add_argument("--config", action="append", default=[])
args = parser.parse_args()

admin = AdminClient({"bootstrap.servers": args.bootstrap_server})
if args.create:
    config = dict(setting.split("=", 1) for setting in args.config)
    topic = NewTopic(args.topic, args.partitions, args.replication_factor, config=config)
    results = admin.create_topics([topic])
elif args.alter:
    results = admin.create_partitions([NewPartitions(args.topic, args.partitions)])
else:
    results = admin.delete_topics([args.topic])
results[args.topic].result(timeout=60)
