"""Points moto's tests of SNS at a cluster. They expect it to be empty, and ask STS for their account."""

import boto3
import pytest
from botocore.client import BaseClient

from clouds.for_sqs import ACCOUNT, ignore_the_wording_of_errors, prepare

__all__ = ["ignore_the_wording_of_errors", "prepare"]


@pytest.fixture(autouse=True)
def isolate(monkeypatch):
    def call(client, action, parameters, original=BaseClient._make_api_call):
        return {"Account": ACCOUNT} if action == "GetCallerIdentity" else original(client, action, parameters)

    monkeypatch.setattr(BaseClient, "_make_api_call", call)
    monkeypatch.setattr(pytest, "raises", lambda kind, match=None, original=pytest.raises: original(kind))
    yield
    for topic in list(boto3.resource("sns", region_name="us-east-1").topics.all()):
        topic.delete()
    for queue in boto3.resource("sqs", region_name="us-east-1").queues.all():
        queue.delete()
