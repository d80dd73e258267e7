"""Runs the samples of the Python client of Azure Service Bus."""
