"""The first page, topics, queues, nodes and partitions."""

import time

from secured import HTTP
from selenium.webdriver import Keys

from .proxy import Proxy


def test_first_page_needs_at_most_80_kb_and_12_requests(page, nodes):
    # A new address has no cached files.
    with Proxy(nodes.port(1, HTTP)) as fresh:
        page.url = fresh.url
        page.open("", "Last hour")
        page.until(lambda: any(it["path"] == "icon.svg" and not it["open"] for it in fresh.requests))
        page.driver.get("about:blank")
        # Later requests for the same path are refreshes.
        sizes = {it["path"]: it["bytes"] for it in reversed(fresh.requests)}
    print(f"{len(sizes)} requests, {sum(sizes.values())} bytes")
    assert len(sizes) <= 12 and sum(sizes.values()) <= 80_000, sizes


def test_topic_is_created_changed_and_deleted(page, nodes, name):
    page.expected = [f"topics/{name}.* 404"]
    page.open("topics")
    page.click("Create topic")
    page.fill(name=name, partitions=2, config="retention.ms=7200000")
    page.confirm("Create", "Created")
    page.click("Change partitions or replicas")
    page.fill(partitions=3)
    page.confirm("Change", "Changed")
    page.click("Settings")
    page.click("Edit", row="max.message.bytes")
    page.fill(value=4096)
    page.confirm("Save", "Changed max")
    topic = nodes.query(f"topic describe {name}")
    assert len(topic["partitions"]) == 3
    assert {it["name"]: it["value"] for it in topic["config"] if it["explicit"]} == {
        "retention.ms": "7200000",
        "max.message.bytes": "4096",
    }

    page.click("Delete")
    page.fill(confirmation="another" + Keys.ENTER)
    assert page.run("return scope.querySelector('[type=submit]').disabled")
    page.fill(confirmation=name)
    page.confirm("Delete the topic", "Deleted")
    page.until(lambda: name not in nodes.command("topic list"))


def test_failed_change_keeps_its_dialog_and_says_why(page, orders):
    page.expected = ["status of 409"]
    page.open("topics")
    page.click("Create topic")
    page.fill(name="orders" + Keys.ENTER)
    page.see("exists", "[role=alert]")
    assert page.field("name").get_property("value") == "orders"


def test_long_list_is_searched_and_paged(page, nodes, orders):
    nodes.command("topic create wide --partitions 101 --replicas 1")
    page.open("partitions")
    page.search("wide")
    page.see("1–100 of 101")
    page.click("Next")
    page.see("101–101 of 101")
    assert [row["Partition"] for row in page.rows("partitions")] == ["wide/100"]
    page.search("r")
    page.see("Nothing matches “wider”")
    nodes.command("topic delete wide")


def test_one_dead_letter_is_redriven_and_the_others_dropped(page, nodes, queue):
    def dead():
        return [it["key"] for it in nodes.lines(f"dlq list {queue}")]

    page.open("queues")
    page.click(queue)
    page.click(f"{queue}/0/1")
    page.see("no such mailbox")
    page.see("letter b", ".value")
    page.click("Redrive")
    page.confirm("Redrive", "1 dead letter")
    page.until(lambda: [row["Key"] for row in page.rows("Dead letters")] == ["a", "c"])
    assert [it["key"] for it in nodes.lines(f"queue peek {queue} --state ready")] == ["b"]
    page.until(lambda: nodes.query(f"dlq status {queue}")["job"]["state"] == "finished")

    page.search("key == c" + Keys.ENTER)
    page.until(lambda: len(page.rows("Dead letters")) == 1)
    page.click("Drop all…")
    page.see("Drop 1 dead letter?")
    page.fill(confirmation=queue)
    page.confirm("Drop", "Dropping 1")
    page.until(lambda: dead() == ["a"])


def test_replica_is_moved_and_made_leader(page, nodes, name):
    def partition():
        return nodes.query(f"topic describe {name}")["partitions"][0]

    nodes.command(f"topic create {name} --partitions 1 --replicas 2")
    page.open(f"partitions/{name}/0")
    follower = page.until(lambda: [row["Node"] for row in page.rows("Replicas") if "Make leader" in row["Actions"]])[0]
    page.click("Make leader")
    page.confirm("Make leader", f"{follower} is the leader")
    assert f"Node {partition()['leader']}" == follower
    before = set(partition()["replicas"])
    page.click("Move", row=follower)
    page.confirm("Move", "is moving")
    page.until(lambda: set(partition()["replicas"]) == set(nodes.ids) - before | before - {int(follower[-1])})
    nodes.command(f"topic delete {name}")


def test_chart_can_be_read_as_a_table_and_by_keys(page):
    page.open("")
    plot = page.until(lambda: page.run("return scope.querySelector('time-chart:last-child .plot')"))
    plot.send_keys(Keys.ARROW_LEFT, Keys.ARROW_RIGHT)
    selected = page.until(lambda: page.text("time-chart:last-child .chart-head .muted"))
    page.click("Table")
    page.see(selected, "time-chart:last-child table")
    page.see("Node 3", "time-chart:last-child thead")
    page.see("B", "time-chart:last-child tbody")


def test_node_hands_over_its_leaderships(page, nodes, name):
    nodes.topic(name, 3)
    page.open("nodes")
    page.click("Hand over", row="Node 2")
    page.confirm("Hand over", "Moved")
    assert "Moved 0" not in page.text("#toasts")


def test_killed_node_is_shown_with_new_leaders_and_terms(page, nodes, name):
    def partition():
        return page.until(lambda: page.rows("partitions"))[0]

    nodes.topic(name, 1, [{"value": "x"}])
    nodes.command(f"topic lead {name} --partition 0 --to 3")
    page.expected = [f"{nodes.url(3)}.*net::ERR_", "status of 503"]
    behind_proxy, page.url = page.url, nodes.url(3)
    page.open("nodes", "Node 3 serves this console")
    first = page.driver.current_window_handle
    page.driver.switch_to.new_window("window")
    page.url = behind_proxy
    try:
        page.open(f"partitions?search={name}")
        page.until(lambda: partition()["Leader"] == "Node 3")
        term, started = int(partition()["Term"]), time.monotonic()
        nodes.kill(3)
        page.until(lambda: "3 out" in partition()["Replicas"] or partition()["State"] == "no leader")
        shown = time.monotonic() - started
        page.until(lambda: partition()["Leader"] in ("Node 1", "Node 2") and int(partition()["Term"]) > term)
        print(f"the loss was shown after {shown:.1f} s, the new leader after {time.monotonic() - started:.1f} s")
        page.open("", "attention")
        page.click("Node 3 is down.")
        page.until(lambda: [row["State"] for row in page.rows("Nodes")] == ["up", "up", "down"])
    finally:
        page.driver.close()
        page.driver.switch_to.window(first)
    page.see("This node does not answer")
    assert len(page.rows("Nodes")) == 3
    nodes.start([3], mode="off")
    page.until(lambda: "does not answer" not in page.text())
