"""Points Azure's tests at a secured cluster. They import `devtools_testutils`, which Microsoft does not publish; this stands in for it."""

import base64
import hashlib
import inspect
import os
import random
import sys
import tempfile
import time
from types import SimpleNamespace

from azure.core.credentials import AccessToken
from signing import create_key

ACCOUNT = SimpleNamespace()


class Token:
    def __init__(self, token="wrong"):
        self.token = token

    def get_token(self, *_, **__):
        return AccessToken(self.token, int(time.time()) + 3600)


class AsyncToken(Token):
    async def get_token(self, *_, **__):
        return super().get_token()


class Case:
    is_live = True

    def account_url(self, account, _service):
        return f"https://{ACCOUNT.address}/{account}"

    def get_resource_name(self, prefix):
        return prefix + hashlib.sha256(os.environ["PYTEST_CURRENT_TEST"].encode()).hexdigest()[:12]

    def get_credential(self, _client, is_async=False):
        return (AsyncToken if is_async else Token)(ACCOUNT.token)

    def generate_sas(self, generate, *arguments, **options):
        return generate(*arguments, **options)

    def get_datetime_variable(self, _recorded, _name, value):
        return value

    def get_random_bytes(self, size):
        return random.randbytes(size)


def with_account(test):
    def account():
        return {"storage_account_name": ACCOUNT.name, "storage_account_key": SimpleNamespace(secret=ACCOUNT.key)}

    def call(self):
        test(self, **account())

    async def call_async(self):
        await test(self, **account())

    if len(inspect.signature(test).parameters) == 1:
        return test
    return call_async if inspect.iscoroutinefunction(test) else call


def prepare(cluster):
    os.environ.update(REQUESTS_CA_BUNDLE=cluster.ready["ca"], SSL_CERT_FILE=cluster.ready["ca"])
    with tempfile.TemporaryDirectory() as home:
        ACCOUNT.name, ACCOUNT.token = create_key(cluster, "admin", f"{home}/key")
    ACCOUNT.address, ACCOUNT.key = cluster.nodes[1]["azure"], base64.b64encode(ACCOUNT.token.encode()).decode()
    tools = SimpleNamespace(QueuePreparer=lambda: with_account, LogCaptured=None, FakeTokenCredential=Token, AsyncFakeCredential=AsyncToken)
    tools.StorageRecordedTestCase = tools.AsyncStorageRecordedTestCase = Case
    tools.recorded_by_proxy = tools.recorded_by_proxy_async = lambda test: test
    names = [f"devtools_testutils{it}" for it in ["", ".aio", ".storage", ".storage.aio", ".fake_credentials_async"]]
    sys.modules.update(dict.fromkeys([*names, "settings.testcase"], tools))
