"""Many subscriptions forward exactly once while nodes are killed. DURAMEN_FULL_SIZE=1 selects 2,000 rules and ten kills."""

import json
import os
import signal
from collections import Counter

import pytest
from azure.servicebus.management import SqlRuleFilter
from secured import wait_for
from servicebus_helpers import admin_client, bus_client, send, subscribe, without_client_pauses  # noqa: F401
from servicebus_load import Senders
from signing import run
from test_forwarding import values_up_to
from test_servicebus import start

SUBSCRIPTIONS, KILLS = (200, 10) if os.environ.get("DURAMEN_FULL_SIZE") == "1" else (20, 2)
# Each has a rule in each subscription. Some numbers match several rules.
DIVISORS = [11, 13, 17, 19, 23, 29, 31, 37, 41, 43]


def create_entities(admin):
    admin.create_topic("events")
    for at in range(SUBSCRIPTIONS):
        first, *others = [f"n % {it} = {at % it}" for it in DIVISORS]
        subscribe(admin, "events", f"s{at}", f"{first} OR n IS NULL", forward_to=admin.create_queue(f"end-{at}").name)
        for number, condition in enumerate(others):
            admin.create_rule("events", f"s{at}", f"r{number}", filter=SqlRuleFilter(condition))


@pytest.mark.timeout(300 * KILLS)
def test_each_destination_gets_its_records_once_and_in_order(request):
    cluster = start(request, 3)
    # At its end, the cluster deletes nine replicas for each subscription.
    request.addfinalizer(lambda: cluster.stop(patience=30 + SUBSCRIPTIONS))
    addresses = [it["servicebus"] for it in cluster.nodes.values()]
    with admin_client(addresses[0]) as admin:
        create_entities(admin)
    with Senders(addresses, "events") as senders:
        senders.advance()
        for kill in range(KILLS):
            leader = wait_for(lambda: json.loads(run(cluster, "topic describe events --json"))["partitions"][0]["leader"])
            # The other nodes lead some of the destinations.
            node = leader % 3 + 1 if kill % 4 == 3 else leader
            pid = cluster.nodes[node]["pid"]
            os.kill(pid, signal.SIGKILL)
            wait_for(lambda: cluster.nodes[node]["pid"] != pid, f"node {node} did not restart")
            senders.advance()
    # Every subscription forwards this message, behind all others.
    with bus_client(addresses[0]) as client:
        send(client, "events", "last")
    arrived = [values_up_to(cluster, f"end-{at}", "last") for at in range(SUBSCRIPTIONS)]
    stored = run(cluster, "consume events").split()
    print(f"\n{SUBSCRIPTIONS} subscriptions, {SUBSCRIPTIONS * len(DIVISORS)} rules, {KILLS} kills")
    print(f"{len(senders.acknowledged) + 1} sends acknowledged, {len(senders.failed)} failed, {len(stored)} records, {sum(map(len, arrived))} forwarded")
    counts = Counter(stored)
    assert {it: counts[str(it)] for it in senders.acknowledged if counts[str(it)] != 1} == {}
    for at, values in enumerate(arrived):
        assert values == [it for it in stored if it == "last" or any(int(it) % by == at % by for by in DIVISORS)], f"end-{at}"
