"""Runs one sample without TLS, and with a dummy token in place of Microsoft's login."""

import runpy
import sys
import time
from contextlib import nullcontext
from functools import partialmethod
from types import SimpleNamespace

from azure.core.credentials import AccessToken
from azure.core.pipeline.transport import AioHttpTransport
from azure.servicebus import ServiceBusClient, aio, management
from azure.servicebus.aio import management as aio_management
from servicebus_helpers import PlainTransport


class Credential(nullcontext):
    def __init__(self):
        super().__init__(self)

    def get_token(self, *_, **__):
        return AccessToken("dummy", int(time.time()) + 3600)


class AsyncCredential(Credential):
    async def get_token(self, *_, **__):
        return super().get_token()

    async def close(self):
        pass


class AsyncPlainTransport(AioHttpTransport):
    async def send(self, request, **options):
        request.url = request.url.replace("https://", "http://", 1)
        return await super().send(request, **options)


if __name__ == "__main__":
    for module, credential in {"azure.identity": Credential, "azure.identity.aio": AsyncCredential}.items():
        sys.modules[module] = SimpleNamespace(DefaultAzureCredential=credential, EnvironmentCredential=credential)
    for client in [ServiceBusClient, aio.ServiceBusClient]:
        client.__init__ = partialmethod(client.__init__, use_tls=False)
    management._management_client.RequestsTransport = PlainTransport
    aio_management._management_client_async.AioHttpTransport = AsyncPlainTransport
    runpy.run_path(sys.argv[1], run_name="__main__")
