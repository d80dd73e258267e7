"""Checks that the chart and the image give a node all that it needs for a tier in S3."""

import re
import runpy
import ssl
import subprocess

import pytest
import yaml
from kubelet import render
from secured import PROGRAM, free_ports, wait_for
from shell import DEPLOY, ROOT, run
from simple_store import SimpleStore

SECRETS = {"duramen-s3": {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}}


def manifests(values):
    return {it["kind"]: it for it in yaml.safe_load_all(render(values))}


def pod_of(values):
    return manifests(values)["StatefulSet"]["spec"]["template"]["spec"]


@pytest.fixture
def root(tmp_path):
    """A directory with the image's files below /etc."""
    build = runpy.run_path(str(DEPLOY / "packages/build.py"))
    files = build["image_files"](b"")
    copies = re.findall(r"^COPY (\S+) /(etc/\S+/)$", files["Dockerfile"].decode(), re.M)
    build["write"](tmp_path, {directory + name: files[name] for name, directory in copies})
    return tmp_path


def test_image_has_the_public_cas(root):
    trusted = ssl.create_default_context(cafile=root / "etc/ssl/certs/ca-certificates.crt")
    assert "Amazon Root CA 1" in str(trusted.get_ca_certs())


def test_pods_use_a_created_or_an_existing_service_account():
    values = {"serviceAccount": {"create": True, "annotations": {"role": "tier"}}}
    account = manifests(values)["ServiceAccount"]["metadata"]
    assert (account["name"], account["annotations"]) == (pod_of(values)["serviceAccountName"], {"role": "tier"})
    values = {"serviceAccount": {"name": "existing"}}
    assert pod_of(values)["serviceAccountName"] == "existing" and "ServiceAccount" not in manifests(values)


def tier_variables(pod, root):
    """Returns the pod's variables for the tier, and mounts its CA below `root` as a kubelet does."""
    (container,) = pod["containers"]
    (volume,) = [it["name"] for it in pod["volumes"] if it.get("configMap") == {"name": "store-ca"}]
    (mount,) = [root / it["mountPath"][1:] for it in container["volumeMounts"] if it["name"] == volume]
    mount.mkdir()
    (mount / "..data").symlink_to(root / "certs")
    (mount / "ca.pem").symlink_to("..data/ca.pem")
    variables = {}
    for source in container["envFrom"]:
        variables |= SECRETS[source["secretRef"]["name"]]
    for it in container["env"]:
        if it["name"].startswith(("AWS_", "SSL_", "DURAMEN_TIER")):
            variables[it["name"]] = re.sub("^/", f"{root}/", it["value"])
    return variables


def test_node_with_the_documented_values_reaches_a_store_with_a_private_ca(root):
    run(f"{PROGRAM} certs create --node 1=127.0.0.1", cwd=root)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(root / "certs/node-1/node.pem", root / "certs/node-1/node.key")
    store = SimpleStore(tls)
    local = {"AWS_ENDPOINT_URL": f"https://127.0.0.1:{store.server_port}", "AWS_EC2_METADATA_DISABLED": "true"}
    example = re.search(r"```yaml\n(.*?)```", (ROOT / "docs/operate/deploy.md").read_text(), re.S)[1]
    values = yaml.safe_load(example.replace("//history/", "//backups/")) | {"caConfigMap": "store-ca"}
    values["env"] += [{"name": name, "value": value} for name, value in local.items()]
    variables = tier_variables(pod_of(values), root)
    # Without these, the node would call AWS.
    assert variables.items() >= (local | SECRETS["duramen-s3"]).items()
    address = f"127.0.0.1:{wait_for(lambda: free_ports(4))}"
    line = f"server --id 1 --dir data --listen {address} --seed {address} --kafka-listen off --exit-with-stdin"
    with subprocess.Popen([PROGRAM, *line.split()], cwd=root, env=variables, stdin=subprocess.PIPE):
        run(f"{PROGRAM} health --listen {address} --wait 1m")
        run(f"{PROGRAM} topic create t --replicas 1 --config remote.storage.enable=true --servers {address}")
        wait_for(lambda: any(key.startswith("duramen/") for key in list(store.objects)))
