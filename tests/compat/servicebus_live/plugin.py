"""A plugin of pytest that replaces Microsoft's tools for creating resources. The tests themselves stay unchanged.

SERVICEBUS has the connection string, and SHARE the part of the tests to run, such as 2/8. A secured cluster also
needs REQUESTS_CA_BUNDLE and a TOKEN.
"""

import inspect
import os
import sys
import time
import uuid
from functools import wraps
from types import SimpleNamespace

from azure.core.credentials import AccessToken
from azure.servicebus import ServiceBusClient, TransportType, management, parse_connection_string
from servicebus_helpers import PlainTransport, admin_client

CONNECTION = os.environ["SERVICEBUS"]
ADDRESS = parse_connection_string(CONNECTION).fully_qualified_namespace


class Credential:
    def get_token(self, *_, **__):
        return AccessToken(os.environ.get("TOKEN", "dummy"), int(time.time()) + 3600)


def unchanged(test):
    return test


def nothing(*_, **__):
    return unchanged


def preparer(create):
    """Returns a decorator that adds the resources of `create` to the arguments of a test."""

    def configure(name_prefix="", **properties):
        def decorate(test):
            @wraps(test)
            def prepared(*arguments, **resources):
                with admin_client(CONNECTION, connection_verify=os.environ.get("REQUESTS_CA_BUNDLE", True)) as admin:
                    resources |= create(admin, uuid.uuid4().hex, resources, properties)
                return test(*arguments, **resources)

            return prepared

        return decorate

    return configure


@preparer
def namespace(*_):
    return {
        "servicebus_namespace": SimpleNamespace(name=ADDRESS),
        "servicebus_namespace_connection_string": CONNECTION,
        "servicebus_namespace_key_name": "dummy",
        "servicebus_namespace_primary_key": "dummy",
    }


@preparer
def queue(admin, name, _, properties):
    return {"servicebus_queue": admin.create_queue(name, **{"lock_duration": "PT30S"} | properties)}


@preparer
def topic(admin, name, _, properties):
    return {"servicebus_topic": admin.create_topic(name, **properties)}


@preparer
def subscription(admin, name, resources, properties):
    return {"servicebus_subscription": admin.create_subscription(resources["servicebus_topic"].name, name, **properties)}


def with_environment(test):
    values = {"connection_str": CONNECTION, "fully_qualified_namespace": ADDRESS, "sas_policy": "dummy", "sas_key": "dummy"}
    wanted = inspect.signature(test).parameters
    values = {f"servicebus_{key}": value for key, value in values.items() if f"servicebus_{key}" in wanted or "kwargs" in wanted}

    @wraps(test)
    def prepared(self):
        return test(self, **values)

    # Otherwise pytest takes the arguments for fixtures.
    prepared.__signature__ = inspect.signature(prepared, follow_wrapped=False)
    return prepared


def connect_locally(client, *arguments, initialize=ServiceBusClient.__init__, **options):
    # Otherwise the client takes port 443 for a WebSocket.
    if options.get("transport_type") == TransportType.AmqpOverWebsocket:
        options.setdefault("custom_endpoint_address", ADDRESS)
    initialize(client, *arguments, **options | {"use_tls": False})


def replace_tools():
    preparers = {"ResourceGroup": nothing, "Namespace": namespace, "Queue": queue, "Topic": topic, "Subscription": subscription}
    named = {f"{cached}ServiceBus{kind}Preparer": it for kind, it in preparers.items() for cached in ["", "Cached"]}
    sys.modules["servicebus_preparer"] = SimpleNamespace(SERVICEBUS_ENDPOINT_SUFFIX="", **named)
    sys.modules["sb_env_loader"] = SimpleNamespace(ServiceBusPreparer=lambda: with_environment)
    sys.modules["devtools_testutils"] = SimpleNamespace(
        AzureMgmtRecordedTestCase=object,
        CachedResourceGroupPreparer=nothing,
        RandomNameResourceGroupPreparer=nothing,
        get_credential=Credential,
        recorded_by_proxy=unchanged,
        set_custom_default_matcher=nothing,
    )
    ServiceBusClient.__init__ = connect_locally
    if "TOKEN" not in os.environ:
        management._management_client.RequestsTransport = PlainTransport


def pytest_collection_modifyitems(items):
    place, count = map(int, os.environ["SHARE"].split("/"))
    items[:] = items[place::count]


replace_tools()
