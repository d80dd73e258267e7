#!/bin/sh
# librdkafka's suite calls Kafka's tool by this name.
exec "$PYTHON" "$(dirname "$0")/../topics.py" "$@"
