"""Compares the AMQP listener with RabbitMQ."""
