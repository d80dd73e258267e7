"""Takes the screenshots in docs/console, of a cluster with generated data."""

import argparse
import io
import math
import tempfile
import threading
import time
from pathlib import Path

from PIL import Image
from secured import HTTP, Servers
from selenium.webdriver import ActionChains, Keys

from .browser import Browser
from .nodes import Nodes
from .proxy import Proxy
from .shop import Shop

DESKTOP, PHONE = (1280, 800), (390, 844)
MANUAL = Path(__file__).parents[3] / "docs/console"
IN_MANUAL = {"overview-light", "record-dark", "explain-light"}


def with_palette(image):
    """Reduces the colors to 256, which halves the file. Pillow's own methods tint backgrounds or lose rare colors."""
    palette, indexes = [], {}
    for pixels, color in sorted(image.getcolors(1 << 24), reverse=True):
        distance, index = min(
            ((math.dist(color, known), at) for at, known in enumerate(palette)), default=(math.inf, 0)
        )
        if len(palette) < 256 and (distance > 12 or pixels > 500):
            index = len(palette)
            palette.append(color)
        indexes[color] = index
    channels = iter(image.tobytes())
    reduced = Image.frombytes("P", image.size, bytes(map(indexes.get, zip(channels, channels, channels))))
    reduced.putpalette([channel for color in palette for channel in color])
    return reduced


class Camera:
    def __init__(self, page, directory):
        self.page, self.directory = page, directory

    def take(self, name, route=None, text="", size=DESKTOP):
        """Saves NAME-light.png and NAME-dark.png. A long page gets a higher window, up to a limit."""
        page = self.page
        page.resize(*size)
        if route is not None:
            # On a busy machine, a first attempt may find a leader that does not answer.
            page.until(lambda: page.open(route) or text in page.text())
        page.see(text)
        page.settle()
        height = page.run("return scope === document.body ? document.documentElement.scrollHeight : 0")
        page.resize(size[0], height if size[1] < height < 1200 else size[1])
        corner = ActionChains(page.driver, duration=0)
        corner.w3c_actions.pointer_action.move_to_location(0, 0)
        corner.perform()
        page.run("document.activeElement.blur(); document.querySelector('#toasts').replaceChildren()")
        for theme in "dark", "light":
            page.set_theme(theme)
            page.until(lambda: "leader does not answer" not in page.text())
            page.run("return new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))")
            image = Image.open(io.BytesIO(page.driver.get_screenshot_as_png())).convert("RGB")
            if self.directory != MANUAL or f"{name}-{theme}" in IN_MANUAL:
                with_palette(image).save(self.directory / f"{name}-{theme}.png", optimize=True)
        print(name, flush=True)


def take_shop(camera, nodes):
    page, take = camera.page, camera.take
    take("overview", "", "billing")
    take("topics", "topics")
    take("topic", "topics/orders")
    take("settings", "topics/orders/settings")
    take("messages", "messages?topic=orders", "newest first")
    page.press("j", Keys.ENTER)
    take("record", text="Headers")
    take("groups", "groups", "stalled")
    take("group", "groups/billing", "stopped committing")
    page.click("Reset offsets")
    page.fill(time="yesterday")
    page.until(lambda: "Preview:" in page.text() or page.fill(time="yesterday") or page.settle())
    take("reset")
    take("explain", "explain?topic=orders&group=billing", "has stayed")
    take("queues", "queues")
    take("dead-letters", "queues/emails", "mailbox")
    page.press("j", Keys.ENTER)
    take("dead-letter", text="History")
    take("phone-overview", "", size=PHONE)
    take("phone-messages", "messages?topic=payments", "newest first", size=PHONE)
    take("phone-group", "groups/billing", "stopped committing", size=PHONE)
    nodes.kill(3)
    page.open("nodes", "Nodes are down")
    page.until(lambda: "no leader" not in page.text())
    take("nodes")
    take("partitions", "partitions?search=orders", "3 out")
    take("partition", "partitions/orders/0")


def take_secured(camera, home):
    page, take = camera.page, camera.take
    with Servers(home, 1) as servers, Proxy(servers.port(1, HTTP), home / "ca.pem") as proxy:
        servers.start_secured()
        for user in "billing", "mailer", "shop":
            servers.run(f"user create {user} --out {user}.password")
        servers.run("user key create shop --out shop.key")
        for acl in [
            "billing --allow read --topic orders",
            "billing --allow read --group billing",
            "mailer --allow read --queue emails",
            "shop --allow write,describe --topic *",
            "shop --deny write --topic audit. --prefixed",
        ]:
            servers.run(f"acl add --for {acl}")
        page.url = proxy.url
        take("login", "users")
        page.fill(user="admin", password=servers.read("admin.password") + Keys.ENTER)
        take("users", text="mailer")
        take("permissions", "users?tab=permissions")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=10, help="how long the charts are filled; at least 1")
    parser.add_argument("--out", type=Path, default=MANUAL, help="another directory gets every page, light and dark")
    options = parser.parse_args()
    options.out.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as shop_home, tempfile.TemporaryDirectory() as secured_home, Browser() as page:
        camera, stop = Camera(page, options.out), threading.Event()
        with Nodes(Path(shop_home)) as nodes:
            trade = threading.Thread(target=Shop(nodes).trade, args=[options.minutes * 60, stop], daemon=True)
            trade.start()
            time.sleep(options.minutes * 60)
            page.url = nodes.url(1)
            take_shop(camera, nodes)
            stop.set()
            trade.join()
        take_secured(camera, Path(secured_home))


if __name__ == "__main__":
    main()
