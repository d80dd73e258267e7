"""Tests of the Python SDK with a real PostgreSQL."""
