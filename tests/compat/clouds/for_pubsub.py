"""Points Google's system tests at a cluster."""

import os

import google.auth
from google.auth.credentials import AnonymousCredentials


def prepare(cluster):
    os.environ.update(PUBSUB_EMULATOR_HOST=cluster.nodes[1]["pubsub"], NO_GCE_CHECK="true")
    google.auth.default = lambda *_, **__: (AnonymousCredentials(), "system-tests")
