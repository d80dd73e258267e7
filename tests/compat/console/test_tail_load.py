"""Follows a busy topic. Runs only by hand: DURAMEN_CONSOLE_TAIL_RATE=50000 names the records per second."""

import os
import threading
import time

from confluent_kafka import Producer
from secured import size
from selenium.webdriver import Keys


def produce(nodes, topic, rate, stop):
    producer = Producer({**nodes.kafka(), "linger.ms": 20, "queue.buffering.max.messages": 10_000_000})
    started, sent = time.monotonic(), 0
    while not stop.wait(0.02):
        due = int((time.monotonic() - started) * rate)
        for number in range(sent, due):
            producer.produce(topic, b'{"number":%d,"text":"%s"}' % (number, b"x" * 80), b"k%d" % number)
        sent = due
        producer.poll(0)
    producer.purge()


def memory(page):
    """Returns the bytes of the heap and the DOM nodes. A running tail would add garbage during the measurement."""
    page.until(lambda: len(page.rows("Records")) == 100)
    page.click("Pause")
    page.see("paused")
    for _ in range(2):
        page.devtools("HeapProfiler.collectGarbage")
    used = page.devtools("Runtime.getHeapUsage")["usedSize"], page.devtools("Memory.getDOMCounters")["nodes"]
    page.click("Resume")
    page.see("following")
    return used


def click_seconds(page):
    """Returns the time from a click on a row until its record is shown."""
    started = time.monotonic()
    page.until(lambda: not page.run("return scope.querySelector('[data-open]')").click())
    page.see('"number"', ".value")
    elapsed = time.monotonic() - started
    page.press(Keys.ESCAPE)
    return elapsed


def test_page_stays_usable_during_a_fast_tail(page, nodes, name):
    rate, seconds = size("DURAMEN_CONSOLE_TAIL_RATE"), int(os.environ.get("DURAMEN_CONSOLE_TAIL_SECONDS", "60"))
    nodes.topic(name, 6)
    route, stop = f"messages?topic={name}&follow=true", threading.Event()
    producer = threading.Thread(target=produce, args=[nodes, name, rate, stop])
    producer.start()
    first = page.driver.current_window_handle
    try:
        page.open(route, '{"number"')
        clicks = [click_seconds(page)]
        before, end = memory(page), time.monotonic() + seconds
        while not stop.wait(1) and time.monotonic() < end:
            clicks.append(click_seconds(page))
        after = memory(page)
        print(f"\n{page.text('[data-state]')!r}\nslowest of {len(clicks)} clicks: {max(clicks):.2f} s")
        print(f"bytes of heap and DOM nodes: {before} before, {after} after {seconds} s")
        assert after[0] < before[0] + 2_000_000 and after[1] < before[1] * 2
        for _ in range(9):
            started = time.monotonic()
            page.driver.switch_to.new_window("tab")
            page.open(route, '{"number"')
        print(f"the tenth tab showed records after {time.monotonic() - started:.2f} s")
    finally:
        stop.set()
        producer.join()
        for tab in set(page.driver.window_handles) - {first}:
            page.driver.switch_to.window(tab)
            page.driver.close()
        page.driver.switch_to.window(first)
