"""The states of sessions, and the pending timeouts of sagas."""

import pytest
from python_sdk import load
from secured import GRPC, HOST

SAGA = '{"state":{"item":"<b>book</b>"},"timeouts":{"late":{"due":1900000000000,"offset":0}}}'


@pytest.fixture
def checkout(nodes, name):
    duramen = load()
    with duramen.connect(f"{HOST}:{nodes.port(1, GRPC)}") as client:
        client.admin.create_topic(name, partitions=2)
        client.admin.create_queue(name, name, config={"sessions": "on"})
        for key, state in ("order-17", SAGA), ("other", b"\xff"):
            with client.session(name, key=key) as session:
                session.set_state(state)
    return name


def test_saga_shows_its_state_and_its_timeouts(page, audit, checkout):
    page.open(f"queues/{checkout}", "Sessions")
    page.click("Sessions")
    page.see("binary")
    audit()
    page.open(f"queues/{checkout}/sessions?key=order-17", "order-17")
    assert page.rows("Sessions") == [
        {"Key": "order-17", "State": '{"item":"<b>book</b>"}', "Next timeout": "late 2030-03-17 17:46:40"}
    ]
    page.click("order-17")
    page.see("Pending timeouts")
    audit()
    page.open(f"queues/{checkout}/sessions?key=none", "This key has no state")
    page.click("Purge")
    page.see("The states of sessions remain")
