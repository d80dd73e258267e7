"""Tests shared access signatures, stored access policies and the service's properties."""

import base64
from datetime import UTC, datetime, timedelta

import pytest
import requests
from azure.storage.queue import AccessPolicy, CorsRule, Metrics, generate_account_sas, generate_queue_sas
from conftest import Cluster
from protocols.azure import connect
from signing import create_key, run
from test_azure import create, fails

PAST, FUTURE = (datetime.now(UTC) + timedelta(days=it) for it in (-1, 1))
# A method and a path, and the permissions that allow it in the signature of a queue and of an account.
OPERATIONS = [
    ("GET", "?comp=list", "", "l"),
    ("GET", "?comp=properties", "", "r"),
    ("GET", "?comp=stats", "", "r"),
    ("PUT", "?comp=properties", "", "w"),
    ("PUT", "Q?", "", "cw"),
    ("GET", "Q?comp=metadata", "r", "r"),
    ("PUT", "Q?comp=metadata", "", "w"),
    ("GET", "Q?comp=acl", "", ""),
    ("PUT", "Q?comp=acl", "", ""),
    ("POST", "Q/messages?", "a", "a"),
    ("GET", "Q/messages?peekonly=true", "r", "r"),
    ("GET", "Q/messages?", "p", "p"),
    ("PUT", "Q/messages/id?", "u", "u"),
    ("DELETE", "Q/messages/id?", "p", "p"),
    ("DELETE", "Q/messages?", "", "d"),
    ("DELETE", "Q?", "", "d"),
]


@pytest.fixture(scope="module")
def cluster():
    started = Cluster(1, "--secure")
    yield started
    started.stop()


class Account:
    def __init__(self, cluster, user, file):
        self.id, key = create_key(cluster, user, file)
        self.key, self.ca = base64.b64encode(key.encode()).decode(), cluster.ready["ca"]
        self.service = connect(cluster.nodes[1]["azure"], (self.id, self.key), self.ca, attempts=1)

    def for_queue(self, queue, **terms):
        return generate_queue_sas(self.id, queue.queue_name, self.key, **{"permission": "r", "expiry": FUTURE} | terms)

    def for_all(self, permission, types="sco", **terms):
        return generate_account_sas(self.id, self.key, types, permission, FUTURE, **terms)

    def error(self, queue, token, method="GET", path="Q?comp=metadata"):
        url = f"{self.service.url}{path.replace('Q', queue.queue_name)}&{token}"
        return requests.request(method, url, verify=self.ca).headers.get("x-ms-error-code", "")


@pytest.fixture
def account(cluster, tmp_path):
    return Account(cluster, "admin", tmp_path / "key")


def test_each_operation_needs_its_permission(account):
    queue = create(account.service)
    for method, path, *expected in OPERATIONS:
        # The signature of a queue does not fit the account's path.
        tokens = [{it: account.for_queue(queue, permission=it) for it in "acdlpruw" * ("Q" in path)}, {it: account.for_all(it) for it in "acdlpruw"}]
        allowed = ["".join(it for it, token in kind.items() if not account.error(queue, token, method, path).startswith("Auth")) for kind in tokens]
        assert allowed == expected, (method, path)


def test_signature_is_bound_to_its_terms_and_its_user(cluster, account, tmp_path):
    queue = create(account.service)
    for token, error in [
        (account.for_queue(queue, start=PAST, expiry="2999-01-01", ip="127.0.0.0-127.0.0.9", protocol="https"), ""),
        (account.for_queue(queue, expiry=PAST), "AuthenticationFailed"),
        (account.for_queue(queue, start=FUTURE), "AuthenticationFailed"),
        (account.for_queue(queue, ip="127.0.0.2"), "AuthorizationSourceIPMismatch"),
        (account.for_all("r", "so"), "AuthorizationResourceTypeMismatch"),
        (account.for_all("r", services="b"), "AuthorizationServiceMismatch"),
        (account.for_queue(queue, permission="a").replace("sp=a", "sp=r"), "AuthenticationFailed"),
        (account.for_queue(create(account.service)), "AuthenticationFailed"),
    ]:
        assert account.error(queue, token) == error, token
    run(cluster, "user create stranger --no-password")
    stranger = Account(cluster, "stranger", tmp_path / "stranger")
    assert stranger.error(queue, stranger.for_queue(queue)) == "AuthorizationPermissionMismatch"
    with fails("AuthorizationPermissionMismatch"):
        stranger.service.set_service_properties(cors=[])


def test_stored_policy_completes_and_revokes_signatures(account):
    queue = create(account.service)
    token = account.for_queue(queue, permission=None, expiry=None, policy_id="a&b")
    queue.set_queue_access_policy({"a&b": AccessPolicy("r", FUTURE)})
    assert queue.get_queue_access_policy()["a&b"].permission == "r" and account.error(queue, token) == ""
    assert account.error(queue, account.for_queue(queue, policy_id="a&b")) == "InvalidQueryParameterValue"
    for policies in [{"a&b": AccessPolicy("r")}, {}]:
        queue.set_queue_access_policy(policies)
        assert account.error(queue, token) == "AuthenticationFailed"


def test_service_keeps_its_properties_and_echoes_request_ids(cluster, account):
    account.service.set_service_properties(cors=[CorsRule(["*"], ["GET"])])
    account.service.set_service_properties(hour_metrics=Metrics(enabled=True, include_apis=True))
    headers = {}
    found = account.service.get_service_properties(client_request_id="mine", raw_response_hook=lambda it: headers.update(it.http_response.headers))
    assert (len(found["cors"]), found["hour_metrics"].enabled, headers["x-ms-client-request-id"]) == (1, True, "mine")
    assert "Azure's service properties" in run(cluster, "doctor --json", check=False)
    queue = create(account.service)
    assert all(queue.send_message("a", time_to_live=1 << it).expires_on.year > 2200 for it in (33, 62))
