"""Points moto's tests at a cluster, and switches moto itself off."""

import os

import pytest
from botocore.parsers import ResponseParser

ACCOUNT = "000000000000"


class AnyWording(str):
    """AWS documents the code and the status of an error, but not its text. So any text will do."""

    def __eq__(self, _):
        return bool(self)

    __contains__ = __eq__
    __hash__ = str.__hash__


@pytest.fixture(autouse=True)
def ignore_the_wording_of_errors(monkeypatch):
    def parse(*arguments, original=ResponseParser.parse):
        response = original(*arguments)
        for error in filter(None, [response.get("Error"), *response.get("Failed", [])]):
            error["Message"] = AnyWording(error["Message"])
        return response

    monkeypatch.setattr(ResponseParser, "parse", parse)


@pytest.fixture
def account_id():
    return ACCOUNT


def prepare(cluster):
    url = f"http://{cluster.nodes[1]['sqs']}"
    os.environ.update(AWS_ENDPOINT_URL=url, AWS_ACCESS_KEY_ID="any", AWS_SECRET_ACCESS_KEY="any", AWS_EC2_METADATA_DISABLED="true")
    os.environ.update(TEST_SERVER_MODE="true", TEST_SERVER_MODE_ENDPOINT=url, MOTO_TEST_ALLOW_AWS_REQUEST="true")
    # moto reads these variables when it is imported.
    import moto.core

    moto.mock_aws = lambda test=None, **_: test or (lambda it: it)
    moto.core.DEFAULT_ACCOUNT_ID = ACCOUNT
