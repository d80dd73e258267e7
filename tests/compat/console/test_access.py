"""Accessibility, the keyboard, phones, and the pages of a secured cluster."""

from secured import HTTP, Servers, password_login
from selenium.webdriver import Keys

from .proxy import Proxy


def test_axe_finds_no_problem_on_any_page(page, audit, group, queue):
    routes = [
        "",
        "topics",
        "topics/orders",
        "topics/orders/settings",
        "messages",
        "messages?topic=orders&last=3",
        "groups",
    ]
    routes += [
        f"groups/{group}",
        "queues",
        f"queues/{queue}",
        f"queues/{queue}/partitions",
        "nodes",
        "partitions?search=orders",
    ]
    routes += ["partitions/orders/0", f"explain?topic=orders&group={group}", "users", "none"]
    for route in routes:
        page.open(route)
        audit()


def test_axe_finds_no_problem_in_dialogs(page, audit, group, queue):
    dialogs = [
        ("topics?search=orders", "Create topic", "Settings"),
        ("nodes", "As command / curl", "As curl"),
        ("messages?topic=orders&last=1", "59", "Headers"),
        ("messages?topic=orders&last=1", "Produce a record", "Headers"),
        (f"groups/{group}", "Reset offsets", "Preview"),
        (f"queues/{queue}", f"{queue}/0/0", "History"),
        (f"queues/{queue}", "Drop all…", "to confirm"),
    ]
    for route, label, text in dialogs:
        page.open(route)
        page.click(label)
        page.see(text)
        audit()


def test_record_is_found_and_opened_by_keyboard(page, orders):
    def focused():
        return page.run("return document.activeElement.textContent")

    page.open("nodes")
    page.press("?")
    page.see("Keyboard shortcuts")
    page.press(Keys.ESCAPE, "gt")
    page.see("Create topic")
    page.press("gm")
    page.see("Choose a topic")
    page.press("/", "orders", Keys.ESCAPE)
    page.until(lambda: [row["Topic"] for row in page.rows("topics")] == ["orders"])
    page.press("j", Keys.ENTER)
    page.see("newest first")
    page.press("/", Keys.TAB, "header.type == refund", Keys.ENTER, Keys.ESCAPE)
    page.see("12 of 120 examined")
    page.press("jjjk")
    assert focused() == "5"
    page.press(Keys.ENTER)
    page.see('"number": 10', ".value")
    page.press(Keys.ESCAPE)
    page.until(lambda: focused() == "5")


def test_administrator_logs_in_and_grants_a_permission(page, audit, tmp_path):
    page.expected = ["session.* 401", "status of 403"]
    with Servers(tmp_path, 1) as servers, Proxy(servers.port(1, HTTP), tmp_path / "ca.pem") as proxy:
        servers.start_secured()
        for topic in "public", "secret":
            servers.create_topic(topic)
        page.url = proxy.url
        page.open("users", "Log in to Duramen")
        page.fill(user="admin", password="wrong" + Keys.ENTER)
        page.until(lambda: page.text("[role=alert]"))
        audit()
        page.fill(password=servers.read("admin.password") + Keys.ENTER)

        page.click("Create user")
        page.fill(user="ada", password="a long password")
        page.confirm("Create", "Created")
        page.click("Create key", row="ada")
        page.click("Create the key")
        key = page.until(lambda: page.text(".snippet code"))
        page.press(Keys.ESCAPE)
        page.see("Revoke")
        audit()
        page.click("ada")
        page.click("Add permission")
        page.fill(name="public")
        audit()
        page.confirm("Add", "Added")
        page.until(lambda: [row["Resource"] for row in page.rows("Permissions")] == ["topic public"])
        audit()
        (tmp_path / "ada.password").write_text("a long password")
        assert [it["name"] for it in servers.json("topic list", password_login("ada"))] == ["public"]

        page.open("topics")
        page.click("Log out admin")
        page.fill(password=key + Keys.ENTER)
        page.until(lambda: [row["Topic"] for row in page.rows("topics")] == ["public"])
        page.open("", "Go to your topics")
        assert not page.text("[role=alert]")
        page.open("messages?topic=secret")
        page.until(lambda: page.text("[role=alert]"))

        # The deletion of a user ends its session.
        page.expected.append("status of 401")
        page.open("topics", "public")
        servers.run("user delete ada")
        page.see("Log in to Duramen")
