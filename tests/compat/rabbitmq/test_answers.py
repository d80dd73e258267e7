"""Compares Duramen's answers with the recorded ones of RabbitMQ."""

from pathlib import Path

from .cases import DIFFERENCES, RECORDED, answers


def test_answers_are_those_of_rabbitmq_or_listed(cluster):
    listed = [line for line in DIFFERENCES.read_text().splitlines() if line and not line.startswith("# ")]
    different = set(answers(cluster.nodes[1]["amqp"], cluster.nodes[1]["http"])) - set(RECORDED.read_text().splitlines())
    assert different == set(listed)


def test_manual_explains_each_difference():
    manual = " ".join((Path(__file__).parents[3] / "docs/use/amqp.md").read_text().split())
    reasons = [line[2:] for line in DIFFERENCES.read_text().splitlines() if line.startswith("# ")]
    assert reasons and [it for it in reasons if it not in manual] == []
