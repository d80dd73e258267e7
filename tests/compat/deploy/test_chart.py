"""Validates the Helm chart, and operates its pods."""

import json
import re

import kubernetes_validate
import pytest
import yaml
from kubelet import CHART, Kubelet, render
from load import Load
from secured import PROGRAM, wait_for
from shell import DEPLOY, ROOT, attempt, run

UNUSUAL = {
    "security": "insecure",
    "shareMachines": True,
    "networkPolicy": False,
    "settings": {"amqp_listen": "0.0.0.0:5672"},
    "storage": {"className": "fast"},
    "external": {"host": "d-{id}.example.com", "annotations": {"name": "d-{id}"}},
    "env": [{"name": "AWS_REGION", "valueFrom": {"configMapKeyRef": {"name": "s3", "key": "region"}}}],
    "envFrom": [{"secretRef": {"name": "s3"}}],
    "serviceAccount": {"create": True, "annotations": {"role": "tier"}},
    "caConfigMap": "store",
    "volumes": [{"name": "cas", "configMap": {"name": "cas"}}],
    "volumeMounts": [{"name": "cas", "mountPath": "/cas"}],
}
EXEC = "podman exec --interactive duramen-1 duramen"


@pytest.mark.parametrize("values", [{}, UNUSUAL])
def test_chart_matches_the_schemas(values):
    run(f"helm lint --strict {CHART} --values -", input=yaml.dump(values))
    for manifest in yaml.safe_load_all(render(values)):
        for version in ["1.28", "1.37"]:
            kubernetes_validate.validate(manifest, version, strict=True)


def test_pods_can_get_more_time_to_stop():
    assert "terminationGracePeriodSeconds: 330" in render({"terminationGracePeriodSeconds": 330})


def test_listeners_for_other_queue_systems_are_reachable():
    ports = {"amqp": 5672, "sqs": 9324, "pubsub": 8085, "azure": 10001}
    for enabled in [ports, {"sqs": 80}]:
        settings = {f"{name}_listen": f"0.0.0.0:{enabled[name]}" if name in enabled else "off" for name in ports}
        values = {"settings": settings, "external": {"host": "d-{id}.example.com", "otherProtocols": True}}
        specs = {(it["kind"], it["metadata"]["name"]): it["spec"] for it in yaml.safe_load_all(render(values))}
        container = specs["StatefulSet", "duramen"]["template"]["spec"]["containers"][0]
        assert {it["name"]: it["containerPort"] for it in container["ports"] if it["name"] in ports} == enabled
        for service in ["duramen", "duramen-3"]:
            served = specs["Service", service]["ports"]
            assert {it["targetPort"]: it["port"] for it in served if it["name"] in ports} == enabled
        rules = [rule for rule in specs["NetworkPolicy", "duramen"]["ingress"] if "from" not in rule]
        allowed = {it["port"] for rule in rules for it in rule["ports"]}
        assert allowed == {7650, 7651, 7750, 9092, 9094, *enabled.values()}


def test_listeners_are_not_published_by_accident():
    settings = {"amqp_listen": "0.0.0.0:5672", "sqs_listen": "127.0.0.1:9324"}
    manifests = yaml.safe_load_all(render({"settings": settings, "external": {"host": "d-{id}.example.com"}}))
    ports = {it["metadata"]["name"]: it["spec"]["ports"] for it in manifests if it["kind"] == "Service"}
    assert [it["port"] for it in ports["duramen"]] == [7650, 9092, 5672]
    assert [it["port"] for it in ports["duramen-1"]] == [7650, 9092]


def test_plain_manifests_are_current():
    committed, rendered = map(yaml.safe_load_all, [(DEPLOY / "kubernetes.yaml").read_text(), render({})])
    assert list(committed) == list(rendered), "helm template duramen deploy/helm/duramen > deploy/kubernetes.yaml"


@pytest.mark.parametrize("value", ["replicas=2", "security=off", "settings.insecure=true", "external.host=a.example", "settings.aws_region=a"])
def test_harmful_values_are_rejected(value):
    result = attempt(f"helm template duramen {CHART} --set {value}")
    assert result.returncode == 1 and value.split("=")[0] in result.stderr


@pytest.mark.parametrize("security", ["enforce", "permissive", "insecure"])
def test_installation_warns_unless_security_is_enforced(security):
    output = run(f"helm install duramen {CHART} --dry-run=client --set security={security}")
    assert ("THIS CLUSTER IS INSECURE" in output) == (security != "enforce")


def create_secret(home, ids):
    """Runs the script of the documentation, with the addresses of the load balancers."""
    script = re.search(r"```sh\n(mkdir.*?)```", (ROOT / "docs/operate/deploy.md").read_text(), re.S)[1]
    script = script.replace("1 2 3", ids).replace("$id=", "$id=127.0.7.$id,")
    run("sh -ec", script.replace("duramen certs", f"{PROGRAM} certs"), cwd=home)


def secured_load(home):
    ca = f"{home}/certs/ca.pem"
    password = run(f"{EXEC} user create admin --admin").split()[-1]
    grpc, kafka = (",".join(f"127.0.7.{pod}:{port}" for pod in [1, 2, 3]) for port in [7650, 9092])
    anonymous = attempt(f"{PROGRAM} topic create open --servers {grpc} --tls-ca {ca}")
    assert anonymous.returncode == 1 and "--user" in anonymous.stderr
    variables = {"DURAMEN_SERVERS": grpc, "DURAMEN_TLS_CA": ca, "DURAMEN_USER": "admin", "DURAMEN_PASSWORD": password}
    login = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "admin", "sasl.password": password}
    return Load(variables, {"bootstrap.servers": kafka, "security.protocol": "SASL_SSL", "ssl.ca.location": ca, **login})


def replicas_by_node():
    return {node["node"]: node["replicas"] for node in json.loads(run(f"{EXEC} cluster describe --json"))["nodes"]}


def test_secured_cluster_is_restarted_scaled_and_killed_under_load(containers, tmp_path):
    kubelet = Kubelet(tmp_path)
    create_secret(tmp_path, "1 2 3")
    kubelet.apply(external={"host": "127.0.7.{id}"})
    with secured_load(tmp_path) as load:
        assert kubelet.apply(settings={"disk_reserve_bytes": 300_000_000, "auto_create_topics": False}) == [3, 2, 1]
        load.continues("rolling restart")

        before = replicas_by_node()
        create_secret(tmp_path, "4 5")
        assert kubelet.apply(replicas=5) == []
        wait_for(lambda: all(map(replicas_by_node().get, [4, 5])), "the new nodes stay empty", patience=300)
        load.continues("3 to 5 nodes")

        for node in [5, 4]:
            run(f"{EXEC} node remove {node}")
            # A kubelet restarts the removed node until its pod is deleted. The node must stay out.
            for action in ["wait", "start", "wait"]:
                run(f"podman {action} duramen-{node}")
            assert kubelet.apply(replicas=node - 1) == []
        assert replicas_by_node() == before
        load.continues("5 to 3 nodes")

        kubelet.kill_all()
        kubelet.apply()
        load.continues("all pods killed")


def test_single_insecure_node_can_be_secured(containers, tmp_path):
    kubelet = Kubelet(tmp_path)
    kubelet.apply(replicas=1, seeds=1, security="insecure")
    run(f"{EXEC} topic create orders --replicas 1")
    run(f"{EXEC} produce orders", input="first\n")
    create_secret(tmp_path, "1")
    for security in ["permissive", "enforce"]:
        assert kubelet.apply(security=security) == [1]
        assert run(f"{EXEC} consume orders") == "first"
        run("podman healthcheck run duramen-1")
