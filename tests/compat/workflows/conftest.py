"""A PostgreSQL server for all tests, and a schema for each."""

import pytest
from python_sdk import load

from .postgres import Postgres


@pytest.fixture(scope="session")
def postgres():
    server = Postgres()
    yield server
    server.remove()


@pytest.fixture
def database(postgres):
    """The connection string of an empty schema."""
    return postgres.create_schema()


@pytest.fixture(scope="module")
def client(cluster):
    with load().connect(cluster.grpc) as connected:
        yield connected
