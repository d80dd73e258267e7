"""Logs in with the JWTs of an identity provider whose keys are in a file."""

import json
import time
from base64 import urlsafe_b64encode

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from secured import Servers

KEYS = {name: Ed25519PrivateKey.generate() for name in ["first", "second", "third", "unpublished"]}


def encode(data):
    return urlsafe_b64encode(data if isinstance(data, bytes) else json.dumps(data).encode()).decode().rstrip("=")


def publish(home, *names):
    keys = [
        {"kty": "OKP", "crv": "Ed25519", "kid": it, "x": encode(KEYS[it].public_key().public_bytes_raw())}
        for it in names
    ]
    (home / "keys.new").write_text(json.dumps({"keys": keys}))
    (home / "keys.new").replace(home / "keys.json")


def token(user, key="first", seconds=600):
    claims = {"iss": "provider", "aud": "duramen", "sub": user, "exp": time.time() + seconds}
    text = f"{encode({'alg': 'EdDSA', 'kid': key})}.{encode(claims)}"
    return f"{text}.{encode(KEYS[key].sign(text.encode()))}"


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    home = tmp_path_factory.mktemp("tokens")
    publish(home, "first")
    with Servers(home, 1, "--jwks keys.json --jwt-issuer provider --jwt-audience duramen") as servers:
        yield servers.start_secured()


def status(servers, *claims):
    return servers.page(1, "/metrics", token=token(*claims))[0]


def test_new_key_is_accepted_at_its_first_use(servers):
    servers.run("acl add --for monitor --allow describe --cluster")
    for key in ["second", "third"]:
        publish(servers.home, "first", key)
        assert status(servers, "monitor", key) == 200
    assert status(servers, "monitor", "unpublished") == 401


def test_name_with_colons_has_only_its_own_permissions(servers):
    for user in ["system:serviceaccount:shop:admin", "spiffe://prod/admin"]:
        assert status(servers, user) == 403
        servers.run(f"acl add --for {user} --allow describe --cluster")
        assert status(servers, user) == 200
        assert "colon" in servers.run(f"user create {user}", code=1)
    assert status(servers, "node:1") == 401
