"""Checks the commands of docs/operate/security.md, every way to log in, and that secrets stay secret."""

import base64
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import confluent_kafka as ck
import pytest
from confluent_kafka import admin as ck_admin
from secured import GRPC, HOST, HTTP, KAFKA, PATIENCE, PROGRAM, Servers, password_login, wait_for

ROOT = Path(__file__).resolve().parents[2]
GRPCURL = "github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.3"


def grpcurl():
    """Returns the program, and installs it if necessary."""
    built = ROOT / "target/compat/bin/grpcurl"
    if not shutil.which("grpcurl") and not built.exists():
        subprocess.run(["go", "install", GRPCURL], env={**os.environ, "GOBIN": built.parent}, check=True)
    return shutil.which("grpcurl") or built


def test_documented_commands_work(tmp_path):
    servers, page = Servers(tmp_path, 1), (ROOT / "docs/operate/security.md").read_text()
    for port, listener in [(7650, GRPC), (7651, HTTP), (9092, KAFKA)]:
        page = page.replace(f"a.example.com:{port}", servers.addresses(listener))
    page = page.replace("a.example.com", HOST).replace("--replicas 3", "--replicas 1")
    (tmp_path / "duramen").symlink_to(PROGRAM)
    (tmp_path / "grpcurl").symlink_to(grpcurl())
    env, ran = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}, []

    def run(heading):
        section = page.split(f"# {heading}\n")[1].split("\n##")[0]
        [(language, code)] = re.findall(r"```(sh|python)\n(.*?)```", section, re.DOTALL)
        if language == "sh":
            exports = "".join(re.findall(r"^export .*\n", "".join(ran), re.MULTILINE))
            command = ["bash", "-euo", "pipefail", "-c", exports + code]
        else:
            command = [sys.executable, "-c", code]
        done = subprocess.run(command, cwd=tmp_path, env=env, text=True, capture_output=True, timeout=PATIENCE)
        assert done.returncode == 0, f"{heading}: {done.stdout}{done.stderr}"
        ran.append(code)
        return done.stdout

    with servers:
        run("Create certificates")
        shutil.copy(tmp_path / "certs/ca.pem", tmp_path)
        servers.start([1])
        wait_for((tmp_path / "data-1/setup-token").exists)
        shutil.copy(tmp_path / "data-1/setup-token", tmp_path)
        assert "admin (administrator)" in run("Create the first administrator")
        assert "allowed" in run("Add users and permissions")
        run("The duramen command")
        run("confluent-kafka")
        assert sorted(run("kcat").split()) == ["first", "second", "third"]
        assert json.loads(run("grpcurl"))["user"] == "shop"
        assert "duramen_tls_certificate_expiry_timestamp_seconds" in run("curl and Prometheus")
        assert "billing; credential" in run("Client certificates")
        assert "10000000" in run("Set quotas")
        run("Passwords and keys")
        run("Certificates")
        assert "admin (administrator)" in run("If the administrator is locked out")
    print(f"\n{len(ran)} examples of docs/operate/security.md ran")


def openssl(home, line):
    return subprocess.check_output(["openssl", *line.split()], cwd=home)


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def jwt(servers, **claims):
    claims = {"iss": "tests", "aud": "duramen", "sub": "shop", "exp": int(time.time()) + 3600, **claims}
    signed = ".".join(encode(json.dumps(part).encode()) for part in [{"alg": "EdDSA"}, claims])
    (servers.home / "signed").write_text(signed)
    return f"{signed}.{encode(openssl(servers.home, 'pkeyutl -sign -rawin -inkey issuer.key -in signed'))}"


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    """One node with a verbose log, and every kind of credential for the user shop."""
    home = tmp_path_factory.mktemp("secured")
    openssl(home, "genpkey -algorithm ed25519 -out issuer.key")
    public = openssl(home, "pkey -in issuer.key -pubout -outform DER")[-32:]
    (home / "jwks").write_text(json.dumps({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": encode(public)}]}))
    options = "--jwks jwks --jwt-issuer tests --jwt-audience duramen --log debug,duramen=trace"
    with Servers(home, 1, options) as servers:
        servers.start_secured().create_user("shop")
        servers.create_topic("shop")
        servers.json("user key create shop --out shop.key")
        servers.json("certs create --client shop --client stranger", login="")
        (home / "shop.jwt").write_text(jwt(servers))
        yield servers


def produce(settings, topic="shop"):
    """Writes a record. Returns "stored", or the name of the first error other than a lost connection."""
    results = []

    def report(error, *_):
        if not error or error.name() not in ["_TRANSPORT", "_ALL_BROKERS_DOWN"]:
            results.append(error.name() if error else "stored")

    def first_result():
        producer.poll(0)
        return results and results[0]

    producer = ck.Producer({**settings, "error_cb": report})
    producer.produce(topic, b"private-value", on_delivery=report)
    return wait_for(first_result)


def sasl(servers, mechanism, secret):
    settings = servers.kafka("shop", mechanism, secret)
    if mechanism == "OAUTHBEARER":
        settings["oauth_cb"] = lambda _: (secret, time.time() + 3600)
    return settings


LOGINS = [
    ("SCRAM-SHA-256", "shop.password"),
    ("SCRAM-SHA-512", "shop.password"),
    ("PLAIN", "shop.password"),
    ("PLAIN", "shop.key"),
    ("OAUTHBEARER", "shop.key"),
    ("OAUTHBEARER", "shop.jwt"),
]


@pytest.mark.parametrize("mechanism, file", LOGINS)
def test_mechanism_accepts_only_the_right_secret(servers, mechanism, file):
    secret = servers.read(file)
    assert produce(sasl(servers, mechanism, secret)) == "stored"
    assert produce(sasl(servers, mechanism, secret), "other") == "TOPIC_AUTHORIZATION_FAILED"
    assert produce(sasl(servers, mechanism, f"{secret[:-9]}00000000{secret[-1]}")) == "_AUTHENTICATION"


def test_jwt_needs_valid_claims_and_is_no_administrator(servers):
    for claims in [{"aud": "other"}, {"iss": "other"}, {"exp": 1}, {"sub": "node:1"}]:
        assert produce(sasl(servers, "OAUTHBEARER", jwt(servers, **claims))) == "_AUTHENTICATION", claims
    assert produce(sasl(servers, "OAUTHBEARER", jwt(servers, sub="admin"))) == "TOPIC_AUTHORIZATION_FAILED"
    assert servers.json("user whoami", "--tls-ca ca.pem --token-file shop.jwt")["user"] == "shop"


@pytest.mark.parametrize("user, result", [("shop", "stored"), ("stranger", "TOPIC_AUTHORIZATION_FAILED")])
def test_certificate_identifies_a_kafka_client(servers, user, result):
    files = {"ca": "ca.pem", "certificate": "client.pem", "key": "client.key"}
    settings = {f"ssl.{it}.location": f"{servers.home}/certs/client-{user}/{file}" for it, file in files.items()}
    assert produce({**servers.kafka(), "security.protocol": "SSL", **settings}) == result


def test_kafka_administers_users_and_acls(servers):
    def result(futures):
        [future] = futures.values()
        return future.result(PATIENCE)

    admin, shop = (ck_admin.AdminClient(servers.kafka(user)) for user in ["admin", "shop"])
    mechanism, login = ck_admin.ScramMechanism.SCRAM_SHA_512, servers.kafka("ada", password="of-ada-only")
    user = ck_admin.UserScramCredentialUpsertion("ada", ck_admin.ScramCredentialInfo(mechanism, 8192), b"of-ada-only")
    acl = ["topic", "sh", "prefixed", "User:ada", "*", "write", "allow"]
    binding, matching = ck_admin.AclBinding(*acl), ck_admin.AclBindingFilter(*acl)
    for refused in [shop.create_acls([binding]), shop.alter_user_scram_credentials([user])]:
        with pytest.raises(ck.KafkaException, match="CLUSTER_AUTHORIZATION_FAILED"):
            result(refused)

    result(admin.alter_user_scram_credentials([user]))
    [stored] = result(admin.describe_user_scram_credentials(["ada"])).scram_credential_infos
    assert (stored.mechanism, stored.iterations) == (mechanism, 8192)
    result(admin.create_acls([binding]))
    assert admin.describe_acls(matching).result(PATIENCE) == [binding]
    assert [it["name"] for it in servers.json("acl list --for ada")] == ["sh"]
    assert produce(login) == "stored"
    assert result(admin.delete_acls([matching])) == [binding]
    assert produce(login) == "TOPIC_AUTHORIZATION_FAILED"
    result(admin.alter_user_scram_credentials([ck_admin.UserScramCredentialDeletion("ada", mechanism)]))
    assert produce(login) == "_AUTHENTICATION"


def test_audit_log_says_who_did_what_from_where(servers):
    servers.run("user create eve --out eve.password")
    servers.create_topic("audited")
    servers.run("topic delete audited", password_login("eve"), code=1)
    assert produce(servers.kafka("eve", password="wrong")) == "_AUTHENTICATION"
    for fields, text in [
        ({"event": "changed", "user": "admin"}, 'create user "eve"'),
        ({"event": "allowed", "user": "admin"}, "audited"),
        ({"event": "refused", "user": "eve"}, "audited"),
        ({"event": "login_failed"}, '"eve"'),
    ]:
        expected = {**fields, "address": HOST}.items()
        wait_for(lambda: any(expected <= it.items() and text in it["message"] for it in servers.audit()), fields)
    assert "private-value" not in str(servers.audit())
    print("\naudit events:", dict(Counter(it["event"] for it in servers.audit())))


def test_secrets_appear_in_no_output_and_no_data_file(servers):
    for mechanism, file in LOGINS:
        assert produce(sasl(servers, mechanism, servers.read(file))) == "stored"
    assert produce(servers.kafka("password-as-name", "PLAIN", "mistyped-password")) == "_AUTHENTICATION"
    for login in [password_login("shop"), *(f"--tls-ca ca.pem --token-file shop.{it}" for it in ["key", "jwt"])]:
        servers.json("user whoami --log trace", login)
    for line in ["user rotate shop --new-password-file shop.password", "user key create admin --out admin.key"]:
        servers.json(f"{line} --log trace")
    for line in ["user list", "acl list", "quota list", "cluster describe", "topic list"]:
        servers.json(line)
    assert [servers.page(1, "/metrics", token=it)[0] for it in [None, servers.read("shop.key")]] == [401, 403]
    status, metrics = servers.page(1, "/metrics", token=servers.read("admin.key"))
    assert status == 200

    files = ["admin.password", "admin.key", "shop.password", "shop.key", "shop.jwt", "setup-token"]
    secrets = {file: servers.read(file)[-32:].encode() for file in files}
    secrets |= {it: it.encode() for it in ["password-as-name", "mistyped-password"]}
    secrets["header"] = base64.b64encode(b"shop:" + secrets["shop.password"])
    secrets["node.key"] = servers.read("certs/node-1/node.key").splitlines()[2].encode()
    paths = [Path(f"/proc/{servers.processes[1].pid}/cmdline"), servers.home / "1.log", servers.home / "1.out"]
    paths += [it for it in (servers.home / "data-1").rglob("*") if it.is_file()]
    places = [(it.name, it.read_bytes()) for it in paths]
    places += [("metrics", metrics.encode()), ("commands", servers.printed.encode())]
    found = {
        (name, place)
        for name, secret in secrets.items()
        # Rust prints bytes as a list of numbers.
        for form in [secret, secret.hex().encode(), str(list(secret))[1:-1].encode()]
        for place, data in places
        if form in data
    }
    assert found == {("setup-token", "1.out")}
    print(f"\n{len(secrets)} secrets searched in {len(places)} places, {sum(len(it) for _, it in places)} bytes")


def test_files_are_private(servers):
    paths = [servers.home / it for it in ["data-1", "certs", "shop.password", "shop.key"]]
    paths += [*paths[0].rglob("*"), *paths[1].rglob("*")]
    assert [it for it in paths if it.stat().st_mode & 0o077] == []
    print(f"\n{len(paths)} files and directories are private")
