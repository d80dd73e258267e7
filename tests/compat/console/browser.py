"""Drives the console in Chromium as a user does: by visible labels, clicks and keys."""

import os
import re
import shutil
import time

from secured import PATIENCE
from selenium import webdriver
from selenium.common import exceptions
from selenium.webdriver.common.by import By
from selenium.webdriver.support.select import Select

FLAGS = """--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking
    --disable-component-update --disable-sync --disable-dev-shm-usage --hide-scrollbars --no-proxy-server --disable-lcd-text"""
# The page may replace an element between two calls of the driver.
TRANSIENT = (
    exceptions.NoSuchElementException,
    exceptions.StaleElementReferenceException,
    exceptions.ElementClickInterceptedException,
    exceptions.ElementNotInteractableException,
)
# A modal dialog hides the rest of the page.
SCOPE = "const scope = [...document.querySelectorAll('dialog[open]')].at(-1) ?? document.body;"


def programs():
    """Returns the paths of the browser and its driver. A missing one is None."""
    names = ["chromium", "chromium-browser", "google-chrome"]
    return next(filter(None, map(shutil.which, names)), None), shutil.which("chromedriver")


class Browser:
    """One window. `url` is the address of the console that it opens."""

    def __init__(self):
        options = webdriver.ChromeOptions()
        options.binary_location, driver = programs()
        # Chromium's sandbox does not work for root.
        for flag in FLAGS.split() + ["--no-sandbox"] * (os.geteuid() == 0):
            options.add_argument(flag)
        options.set_capability("goog:loggingPrefs", {"browser": "WARNING"})
        self.driver = webdriver.Chrome(options, webdriver.ChromeService(driver))
        self.driver.set_script_timeout(PATIENCE)
        self.url = None
        # Patterns of the errors that a test provokes.
        self.expected = []
        self.resize(1280, 800)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.driver.quit()

    def devtools(self, command, **parameters):
        return self.driver.execute_cdp_cmd(command, parameters)

    def resize(self, width, height, scale=1):
        self.devtools(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=scale, mobile=False
        )

    def set_theme(self, theme):
        self.devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": theme}])

    def run(self, script, *arguments):
        return self.driver.execute_script(SCOPE + script, *arguments)

    def open(self, route, text=None):
        """Goes to a route, and waits until the page is complete and contains the text."""
        address = f"{self.url}#/{route}"
        if self.driver.current_url == address:
            self.driver.refresh()
        else:
            self.run("document.querySelector('main')?.replaceChildren()")
            self.driver.get(address)
        self.settle()
        if text:
            self.see(text)

    def settle(self):
        self.until(lambda: self.run("return document.querySelector('h1') && !document.querySelector('.loading')"))

    def until(self, condition):
        deadline = time.monotonic() + PATIENCE
        while True:
            try:
                if value := condition():
                    return value
            except TRANSIENT:
                pass
            assert time.monotonic() < deadline, f"{self.text()[:3000]}\n{self.errors()}"
            time.sleep(0.05)

    def text(self, selector=None):
        """Returns the visible text of the page, of its dialog, or of an element in them."""
        return self.run("return (arguments[0] ? scope.querySelector(arguments[0]) : scope)?.innerText ?? ''", selector)

    def see(self, text, selector=None):
        self.until(lambda: text in self.text(selector))

    def rows(self, label):
        """Returns the rows of a table, each as a dictionary from headings to texts."""
        script = """const table = scope.querySelector(`table[aria-label="${arguments[0]}"]`);
            return [...table?.rows ?? []].map((row) => [...row.cells].map((cell) => cell.textContent.trim()))"""
        headings, *rows = self.run(script, label) or [[]]
        return [dict(zip(headings, row)) for row in rows]

    def click(self, label, row=""):
        """Clicks the last link or button with this text, optionally in the row that contains another text."""
        script = """const [label, row] = arguments;
            return [...scope.querySelectorAll('a, button:enabled, summary, label.check')].findLast((it) =>
                it.innerText.trim() === label && it.checkVisibility() && (!row || it.closest('tr')?.innerText.includes(row)))"""
        self.until(lambda: (element := self.run(script, label, row)) and not element.click())

    def field(self, name):
        return self.until(lambda: self.run("return scope.querySelector(`[name=${arguments[0]}]:enabled`)", name))

    def fill(self, **values):
        """Types into fields, or chooses options by their text."""
        for name, value in values.items():
            field = self.field(name)
            if field.tag_name == "select":
                Select(field).select_by_visible_text(value)
            else:
                field.clear()
                field.send_keys(str(value))

    def search(self, text):
        self.until(lambda: self.driver.find_element(By.CSS_SELECTOR, "[type=search]")).send_keys(text)

    def press(self, *keys):
        webdriver.ActionChains(self.driver).send_keys(*keys).perform()

    def confirm(self, label, outcome):
        """Clicks the button of a dialog, and waits for the message that confirms the change."""
        self.until(lambda: self.run("return scope.querySelector('dialog [type=submit]')?.innerText") == label)
        # The message of an earlier change may still be there, and may have the same text.
        self.run("document.querySelector('#toasts').replaceChildren()")
        self.click(label)
        self.until(lambda: outcome in self.run("return document.querySelector('#toasts').textContent"))

    def errors(self):
        """Returns the unexpected errors, warnings and CSP violations since the last call."""
        messages = [entry["message"] for entry in self.driver.get_log("browser")]
        return [text for text in messages if not any(re.search(pattern, text) for pattern in self.expected)]
