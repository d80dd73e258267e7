"""A scene is a generator that takes a stage, and yields the label and the answer of each case."""

import inspect
from pathlib import Path

from differential.scenes import cluster, consumers, groups, reads, settings, shares, topics, transactions, writes

MODULES = (cluster, consumers, groups, reads, settings, shares, topics, transactions, writes)
SCENES = {name: it for module in MODULES for name, it in inspect.getmembers(module, inspect.isgeneratorfunction)}


def recording(scene):
    return Path(__file__).resolve().parents[1] / "kafka-4.2" / f"{scene.__name__}.json"
