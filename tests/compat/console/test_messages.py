"""Reads, searches, follows and produces records."""

import base64
import json
import shlex
import subprocess
import time
import urllib.request

import pytest
from secured import size
from selenium.webdriver import Keys


def places(page):
    """Returns the partitions and offsets of the rows on all pages of a finished read."""
    page.until(lambda: page.run("return document.querySelector('[data-state]')?.dataset.state") == "end")
    found = []
    while True:
        found += [(int(row["Partition"]), int(row["Offset"]), row["Key"], row["Value"]) for row in page.rows("Records")]
        if not page.run("return [...scope.querySelectorAll('button:enabled')].some((it) => it.innerText === 'Next')"):
            return sorted(found)
        page.click("Next")


@pytest.mark.parametrize(
    ("fields", "options", "count"),
    [
        ({"from": "Newest records", "last": 7}, "--last 7", 14),
        ({"from": "An offset", "offset": 55}, "--offset 55", 10),
        ({"from": "A time", "time": "30h"}, "--since 30h", 30),
        ({"from": "First record", "partition": 1}, "--partition 1", 60),
    ],
)
def test_each_start_returns_the_records_of_consume(page, nodes, orders, fields, options, count):
    expected = sorted(
        (it["partition"], it["offset"], it["key"], it["value"]) for it in nodes.lines(f"consume orders {options}")
    )
    assert len(expected) == count
    page.open("messages?topic=orders", "newest first")
    page.fill(**fields)
    page.click("Search")
    assert places(page) == expected

    page.click("As command / curl")
    page.see("As curl")
    command, curl = page.run("return [...scope.querySelectorAll('.snippet code')].map((it) => it.textContent)")
    fetched = subprocess.run(
        [*shlex.split(curl), "-fsS", "--noproxy", "*"], capture_output=True, text=True, check=True
    ).stdout
    for output in nodes.command(command.removeprefix("duramen ")), fetched:
        records = [it for it in map(json.loads, output.splitlines()) if "offset" in it]
        assert sorted((it["partition"], it["offset"]) for it in records) == [it[:2] for it in expected]


def test_search_that_stops_early_says_so_and_continues(page, orders):
    page.open("messages?topic=orders", "newest first")
    page.fill(filter="key starts_with order-")
    page.click("Search")
    page.see("The search stopped before the end")
    page.see("20 more were not examined yet")
    page.click("Continue")
    page.see("120 of 120 examined records match. The end was reached.")
    assert len(page.rows("Records")) == 20
    page.click("Previous")
    assert sorted(key for _, _, key, _ in places(page)) == sorted(f"order-{number}" for number in range(120))


def test_search_without_a_match_says_what_it_examined(page, orders):
    page.open("messages?topic=orders&from=last&last=5&key=order-3", "No record matches")
    page.see("0 of 10 examined records match, newest first. Only the newest 5 of each partition were read.")
    page.click("Start at the first record")
    page.see("1 of 120 examined records matches")
    page.fill(key="r-11" + Keys.ENTER)
    page.click("Search for keys that contain it")
    page.see("11 of 120 examined records match")


def test_invalid_filter_is_explained(page, orders):
    page.expected = ["status of 400"]
    page.open("messages?topic=orders&filter=key%20%3D%3D")
    page.see("filter", "[role=alert]")


def find_one_among(page, nodes, topic, count):
    nodes.topic(topic, 3)
    nodes.produce(topic, ({"key": f"k{number}", "value": f'{{"n":{number}}}'} for number in range(count)), patience=600)
    page.open(f"messages?topic={topic}", "newest first")
    page.fill(key=f"k{count * 2 // 3}")
    started = time.monotonic()
    page.click("Search")
    while "The end was reached" not in page.until(lambda: (text := page.text("[data-state] [role=status]")) and text):
        page.click("Continue")
    print(f"searched {count} records in {time.monotonic() - started:.1f} s")
    page.see(f"1 of {count:,} examined records matches")
    assert [row["Value"] for row in page.rows("Records")] == [f'{{"n":{count * 2 // 3}}}']


def test_key_is_found_among_old_records(page, nodes, name):
    find_one_among(page, nodes, name, 3000)


def test_key_is_found_among_many_records(page, nodes, name):
    find_one_among(page, nodes, name, size("DURAMEN_CONSOLE_RECORDS"))


def test_values_are_shown_as_stored(page, nodes, name):
    large = "".join(f"{number:07} " for number in range(131_072))
    binary = {"value": base64.b64encode(b"\xff\x00A").decode(), "value_encoding": "base64"}
    values = ['{"id":9007199254740993,"price":1.10}', None, "", "null", "<img src=x>", large]
    nodes.command(f"topic create {name} --partitions 1 --config max.message.bytes=2000000")
    nodes.produce(name, [{"value": value} for value in values] + [binary])
    page.open(f"messages?topic={name}&from=first", "7 records")
    assert [row["Value"] for row in page.rows("Records")] == [
        values[0],
        "null",
        "empty",
        "null",
        values[4],
        f"{large[:240]}…",
        "binary ff 00 41",
    ]
    marked = page.run("return [...scope.querySelectorAll('td.fill')].map((it) => Boolean(it.querySelector('.marker')))")
    assert marked == [False, True, True, False, False, False, True]

    page.click("0")
    page.see('{\n  "id": 9007199254740993,\n  "price": 1.10\n}', ".value")
    page.click("Text")
    assert page.text(".value") == values[0]
    page.press(Keys.ESCAPE)
    page.click("6")
    page.see("00000000  ff 00 41", ".value")
    page.press(Keys.ESCAPE)

    page.click("5")
    page.see("1,048,576 bytes")
    turn = """const parts = [scope.querySelector('.value').textContent];
        for (let next; (next = scope.querySelector('.table-foot button:last-child:enabled')); ) {
            next.click();
            parts.push(scope.querySelector('.value').textContent);
        }
        return parts.join('')"""
    assert page.run(turn) == large
    with urllib.request.urlopen(page.run("return scope.querySelector('[download]').href")) as download:
        assert download.read() == large.encode()
    page.click("Hex")
    page.see("Bytes 1–32,768 of 1,048,576")


def test_value_with_a_schema_is_decoded(page, nodes, name):
    schema = {"type": "record", "name": "Payment", "fields": [{"name": "cents", "type": "long"}]}
    schema_id = nodes.register(f"{name}-value", schema)
    # The zigzag encoding of 2^53 + 1.
    value = b"\0" + schema_id.to_bytes(4) + bytes([0x82, *[0x80] * 6, 0x20])
    nodes.topic(name, 1, [{"value": base64.b64encode(value).decode(), "value_encoding": "base64"}])
    page.open(f"messages?topic={name}&partition=0&from=offset&offset=0&open=true", f"AVRO, id {schema_id}")
    page.see('"cents": 9007199254740993', ".value")


def test_records_are_produced_and_produced_again_unchanged(page, nodes, name):
    original = {
        "key": "/w==",
        "key_encoding": "base64",
        "headers": [["a", None], ["b", "/w==", "base64"]],
        "value": "x\r\n" * 3000,
    }
    nodes.topic(name, 1, [original])
    page.open(f"messages?topic={name}", "1 record")
    page.click("Produce a record")
    page.fill(key="typed", value="hello", headers="h=1=2")
    page.confirm("Produce", "offset 1")
    page.see("2 records")
    page.click("0")
    page.click("Produce again")
    page.confirm("Produce", "offset 2")
    first, typed, again = nodes.lines(f"consume {name}")
    assert (typed["key"], typed["value"], typed["headers"]) == ("typed", "hello", [["h", "1=2"]])
    assert {field: again[field] for field in original} == {field: first[field] for field in original} == original


def test_tail_resumes_after_a_pause_and_a_hidden_tab(page, nodes, proxy, name):
    def values():
        return [row["Value"] for row in page.rows("Records")]

    def is_streaming():
        return any(it["open"] and "follow=true" in it["path"] for it in proxy.requests)

    nodes.topic(name, 1, [{"value": "old"}])
    page.open(f"messages?topic={name}", "1 record")
    page.click("Follow")
    page.see("following")
    nodes.produce(name, [{"value": "new"}])
    page.until(lambda: values() == ["new", "old"])
    page.click("Pause")
    page.until(lambda: not is_streaming())
    nodes.produce(name, [{"value": "paused"}])
    page.click("Resume")
    page.until(lambda: values() == ["paused", "new", "old"])

    first = page.driver.current_window_handle
    page.driver.switch_to.new_window("tab")
    page.until(lambda: not is_streaming())
    nodes.produce(name, [{"value": "hidden"}])
    page.driver.close()
    page.driver.switch_to.window(first)
    page.until(lambda: values() == ["hidden", "paused", "new", "old"])


def test_tail_names_a_partition_without_a_leader(page, nodes, name):
    nodes.command(f"topic create {name} --partitions 1 --replicas 2")
    [partition] = nodes.query(f"topic describe {name}")["partitions"]
    # The browser uses node 1.
    victim = max(partition["replicas"])
    nodes.produce(name, [{"value": "old"}])
    page.open(f"messages?topic={name}", "1 record")
    page.click("Follow")
    page.see("following")
    nodes.produce(name, [{"value": "new"}])
    page.see("2 records")
    nodes.kill(victim)
    try:
        page.see("Partition 0 is unavailable")
    finally:
        nodes.start([victim], mode="off")
    page.until(lambda: "is unavailable" not in page.text())


def test_one_switch_sets_the_time_zone(page, nodes, name):
    nodes.topic(name, 1, [{"timestamp": 1_768_478_400_123, "value": "noon"}])
    page.devtools("Emulation.setTimezoneOverride", timezoneId="Asia/Kolkata")
    page.open(f"messages?topic={name}", "2026-01-15 12:00:00.123")
    page.click("Times in UTC")
    try:
        page.see("2026-01-15 17:30:00.123")
        page.fill(**{"from": "A time", "time": "2026-01-15 17:30"})
        page.click("Search")
        page.see("1 record. The end was reached.")
    finally:
        page.click("Local time")
        page.devtools("Emulation.setTimezoneOverride", timezoneId="")
