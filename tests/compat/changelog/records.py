"""Prints the records of a partition up to an offset with kafka-python: records.py BROKERS TOPIC LAST"""

import sys

import kafka

brokers, topic, last = sys.argv[1:]
assert kafka.__version__ == "2.0.2"
consumer = kafka.KafkaConsumer(bootstrap_servers=brokers.split(","))
consumer.assign([kafka.TopicPartition(topic, 0)])
consumer.seek_to_beginning()
for message in consumer:
    print(message.offset, message.key.hex(), message.value.hex())
    if message.offset >= int(last):
        break
