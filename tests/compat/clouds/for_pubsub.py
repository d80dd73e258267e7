"""Points Google's system tests at a cluster."""

import os

import google.auth
from google.auth.credentials import AnonymousCredentials
from google.pubsub_v1.services.publisher.transports import PublisherRestTransport
from google.pubsub_v1.services.subscriber.transports import SubscriberRestTransport


def without_tls(init):
    """For an emulator, the client gives every transport a gRPC channel, which that for REST does not accept."""
    return lambda self, channel, **options: init(self, **options, url_scheme="http")


def prepare(cluster):
    os.environ.update(PUBSUB_EMULATOR_HOST=cluster.nodes[1]["pubsub"], NO_GCE_CHECK="true")
    google.auth.default = lambda *_, **__: (AnonymousCredentials(), "system-tests")
    for transport in PublisherRestTransport, SubscriberRestTransport:
        transport.__init__ = without_tls(transport.__init__)
