"""Confluent's serializers for Java work with the schema registry."""

import subprocess

import pytest
from test_tools import HERE

# Maven Central has these serializers only within Apache Pinot's plugins, and not the one for JSON Schema.
PLUGINS = {"Avro": "pinot-confluent-avro:1.5.0", "Protobuf": "pinot-protobuf:0.12.0"}
# Later versions also read the parents of a jar's POM, which mirrors may lack.
COPY = "org.apache.maven.plugins:maven-dependency-plugin:2.8:copy"


@pytest.mark.parametrize("kind", PLUGINS)
def test_references_work_and_an_incompatible_change_is_refused(cluster, name, kind):
    target = HERE.parents[2] / "target/compat/tools" / PLUGINS[kind].replace(":", "-")
    artifact = f"org.apache.pinot:{PLUGINS[kind]}:jar:shaded"
    subprocess.run(["mvn", "--quiet", "--batch-mode", COPY, f"-Dartifact={artifact}", f"-DoutputDirectory={target}"], check=True)
    command = ["java", "-cp", f"{target}/*", HERE / f"{kind}Quakes.java", cluster.nodes[1]["schema_registry"], name]
    printed = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=120).stdout
    assert printed.split() == ["Lima", "Lima", "409"]
