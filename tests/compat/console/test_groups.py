"""Explains the lag of groups, and resets their offsets."""

import pytest
from confluent_kafka import Consumer
from secured import wait_for
from selenium.webdriver import Keys


def previewed(page, title):
    page.see(f"Preview: {title}")
    return {int(row["Partition"].split("/")[1]): int(row["New offset"]) for row in page.rows("Preview")}


def test_overview_leads_to_the_reason_of_a_lag(page, group):
    page.open("")
    link = f"return scope.querySelector('.findings a[href=\"#/groups/{group}\"]')"
    page.until(lambda: page.run(link))
    page.run(f"{link}.click()")
    page.see("No consumer is running")
    assert [(row["Partition"], row["Lag"]) for row in page.rows("Partitions")] == [
        ("orders/0", "10"),
        ("orders/1", "10"),
    ]


def test_reset_sets_exactly_the_previewed_offsets(page, nodes, group):
    page.open(f"groups/{group}")
    page.click("Reset offsets")
    page.fill(time="30h")
    assert previewed(page, "the group reads 10 records again") == {0: 45, 1: 45}
    page.press(Keys.ENTER)
    page.fill(to="A shift from now", shift=-70, partition=1)
    assert previewed(page, "the group reads 50 records again") == {1: 0}
    assert nodes.committed(group) == {0: 50, 1: 50}
    page.confirm("Reset as previewed", "Reset 1 partition")
    assert nodes.committed(group) == {0: 50, 1: 0}


def test_reset_ignores_records_that_arrive_after_the_preview(page, nodes, name):
    nodes.topic(name, 1, [{"value": "first"}])
    nodes.command(f"group reset {name} --topic {name} --to-earliest")
    page.open(f"groups/{name}")
    page.click("Reset offsets")
    page.fill(to="The end")
    assert previewed(page, "the group skips 1 record") == {0: 1}
    nodes.produce(name, [{"value": "second"}])
    page.confirm("Reset as previewed", "Reset 1 partition")
    assert nodes.committed(name) == {0: 1}


def test_reset_does_nothing_if_the_group_has_changed(page, nodes, group):
    page.expected = ["status of 409"]
    page.open(f"groups/{group}")
    page.click("Reset offsets")
    page.fill(to="The first record")
    assert previewed(page, "the group reads 100 records again") == {0: 0, 1: 0}
    nodes.command(f"group reset {group} --topic orders --partition 1 --to-offset 55")
    page.click("Reset as previewed")
    page.see("nothing was reset")
    assert nodes.committed(group) == {0: 50, 1: 55}
    page.click("Set the previewed offsets even though the group has changed")
    page.confirm("Reset as previewed", "Reset 2 partitions")
    assert nodes.committed(group) == {0: 0, 1: 0}


def test_member_is_removed_and_its_group_deleted(page, nodes, group):
    page.expected = [f"groups/{group}.* 404"]
    consumer = nodes.background(f"consume orders --group {group} --follow --session 120")
    page.open(f"groups/{group}", "The group has read all records")
    assert [row["Reads"] for row in page.rows("Members")] == ["orders 0-1"]
    consumer.kill()
    page.click("Remove")
    page.confirm("Remove the member", "Removed")
    assert nodes.query(f"group members {group}") == []
    page.click("Delete")
    page.fill(confirmation=group)
    page.confirm("Delete the group", "Deleted")
    assert group not in nodes.command("group list")


@pytest.fixture
def kafka_member(request, nodes, group):
    """A member, by default of the classic protocol. It no longer polls, so it does not join again."""
    protocol = getattr(request, "param", "classic")
    consumer = Consumer({**nodes.kafka(), "group.id": group, "enable.auto.commit": False, "group.protocol": protocol})
    consumer.subscribe(["orders"])
    wait_for(lambda: consumer.poll(0.1))
    yield
    consumer.close()


def test_preview_of_a_reset_says_that_kafka_members_must_stop(page, group, kafka_member):
    page.open(f"groups/{group}", "orders 0-1")
    page.click("Reset offsets")
    page.fill(to="The first record")
    assert previewed(page, "the group reads 100 records again") == {0: 0, 1: 0}
    assert "Stop the group's consumers first" in page.text()
    assert page.run("return scope.querySelector('[type=submit]').disabled")


@pytest.mark.parametrize("kafka_member", ["consumer"], indirect=True)
def test_preview_of_a_reset_warns_about_members_of_kafkas_new_protocol(page, group, kafka_member):
    page.open(f"groups/{group}", "orders 0-1")
    page.click("Reset offsets")
    page.see("Preview: ")
    assert "Stop members that use Kafka clients first" in page.text()


def test_kafka_member_is_removed(page, nodes, group, kafka_member):
    page.open(f"groups/{group}", "orders 0-1")
    page.click("Remove")
    page.confirm("Remove the member", "Removed")
    wait_for(lambda: nodes.query(f"group members {group}") == [])


def test_explain_gives_the_answer_of_the_command(page, nodes, group):
    page.open("explain")
    page.fill(topic="orders", group=group, by="With a key", key="order-119")
    page.click("Explain")
    answer = nodes.query(f"explain orders --group {group} --key order-119")["answer"]
    # The sentence ends with a growing duration.
    page.see(answer[: answer.index("no member for")] + "no member for", ".verdict")
    assert page.run("return scope.querySelectorAll('ol li').length") == 6
    page.click("Show the record")
    page.see('"number": 119', ".value")
