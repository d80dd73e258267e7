"""Runs the image, the compose file, and the queries of the alerts and the board."""

import gzip
import json
import re
import subprocess
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest
import yaml
from load import Load
from secured import PROGRAM, wait_for
from shell import DEPLOY, attempt, run, succeeds

MONITORING = DEPLOY / "monitoring"
NODES = [f"deploy_duramen-{node}_1" for node in [1, 2, 3]]


def test_image_is_small(image):
    archive = subprocess.check_output(["podman", "save", "--quiet", image])
    compressed = len(gzip.compress(archive, 6))
    print(f"image: {len(archive) / 1e6:.1f} MB, {compressed / 1e6:.1f} MB compressed")
    assert compressed < 20e6


def test_image_is_not_insecure_by_default(image):
    result = attempt(f"podman run --rm --network none {image} server --id 1 --listen 0.0.0.0:7650")
    assert result.returncode == 2 and "security is not enforced" in result.stderr


@pytest.fixture
def compose(home, containers):
    """The command for the compose file, with podman as its engine."""
    socket = "unix:///run/podman.sock"
    with subprocess.Popen(["podman", "system", "service", "--time", "0", socket], stderr=subprocess.DEVNULL) as engine:
        wait_for(lambda: succeeds(f"podman --url {socket} version"))
        yield f"env COMPOSE_DOCKER_CLI_BUILD=0 /usr/bin/docker-compose -H {socket} -f {home}/deploy/compose.yaml"
        engine.kill()


def wait_until_healthy():
    for node in NODES:
        wait_for(lambda: succeeds(f"podman healthcheck run {node}"), node)


def test_compose_cluster_keeps_its_records(compose):
    run(f"{compose} up -d")
    wait_until_healthy()
    variables = {"DURAMEN_SERVERS": "127.0.0.1:7650,127.0.0.1:7660,127.0.0.1:7670"}
    with Load(variables, {"bootstrap.servers": "127.0.0.1:9092,127.0.0.1:7663,127.0.0.1:7673"}) as load:
        run(f"podman kill {NODES[0]}")
        load.continues("one node killed")
    run(f"{compose} down")
    run(f"{compose} up -d")
    wait_until_healthy()
    for application in load.applications:
        load.check_topic(application)
    # The static program resolves this name through DNS.
    assert "native" in run(f"podman exec {NODES[0]} duramen topic list --servers duramen-2:7650")


def query(expression):
    with urlopen(f"http://127.0.0.1:9090/api/v1/query?{urlencode({'query': expression})}", timeout=10) as response:
        return json.load(response)["data"]["result"]


def expressions():
    """Yields the queries of the board, and those of the alerts without their thresholds."""
    for panel in json.loads((MONITORING / "grafana-board.json").read_text())["panels"]:
        for target in panel.get("targets", []):
            yield target["expr"].replace("$job", "duramen").replace("$__rate_interval", "1m")
    for rule in yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"][0]["rules"]:
        yield re.fullmatch(r"(.+) (<|>|==) [\d.]+", rule["expr"])[1]


def test_every_query_finds_a_series(tmp_path, request):
    def start(line):
        process = subprocess.Popen(line.split(), cwd=tmp_path, stderr=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        request.addfinalizer(lambda: (process.kill(), process.wait()))

    run(f"promtool check config {MONITORING}/prometheus.yml")
    # Only a node with certificates has all metrics.
    run(f"{PROGRAM} certs create --node 1=127.0.0.1", cwd=tmp_path)
    start(f"{PROGRAM} server --id 1 --dir node --seed 127.0.0.1:7650 --tls-dir certs/node-1 --security permissive")
    config = yaml.safe_load((MONITORING / "prometheus.yml").read_text())
    config["scrape_configs"][0]["static_configs"] = [{"targets": ["127.0.0.1:7651"]}]
    config["rule_files"] = [str(MONITORING / file) for file in config["rule_files"]]
    (tmp_path / "prometheus.yml").write_text(yaml.dump(config))
    start("prometheus --config.file prometheus.yml --storage.tsdb.path series")
    wait_for(lambda: succeeds(f"{PROGRAM} topic create orders --replicas 1"))
    run(f"{PROGRAM} queue create orders --topic orders")
    run(f"{PROGRAM} produce orders", input="first\nsecond\n")
    run(f"{PROGRAM} consume orders --group shop --offset first --count 1")
    wait_for(lambda: succeeds("promtool query instant http://127.0.0.1:9090 up"))
    for expression in expressions():
        wait_for(lambda: query(expression), expression)
    assert query('ALERTS{alertstate="firing"}') == []
