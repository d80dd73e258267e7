"""A conversation as a tree."""

LEVELS = "return [...scope.querySelectorAll('.tree > li')].map((it) => [it.ariaLevel, it.querySelector('a').innerText])"


def test_trace_shows_where_an_order_is_stuck(page, nodes, audit, name):
    billing = f"{name}-billing"
    nodes.command(f"queue create {billing} --set max.deliveries=1")
    nodes.command(f"queue create {name} --set forward={billing}")
    headers = [["duramen-conversation", name], ["type", "<b>placed</b>"]]
    nodes.produce(name, [{"value": "book", "headers": headers}, {"value": "other"}])
    nodes.command(f"queue work {billing} --count 2 -- sh -c 'echo \"<i>card declined</i>\" >&2; exit 1'")

    page.open("trace", "Where has an order got stuck?")
    page.fill(id=name)
    page.press("\n")
    page.see("2 messages, 1 dead letter.")
    assert page.run(LEVELS) == [["1", f"{name}/0/0"], ["2", f"{billing}/0/0"]]
    page.see("<b>placed</b>")
    page.see("<i>card declined</i>")
    assert "incomplete" not in page.text()
    audit()

    page.fill(topics=billing)
    page.press("\n")
    page.see("1 message, 1 dead letter.")
    page.see(f"caused by {name}/0/0")
    page.click(f"{billing}/0/0")
    page.click("Trace its conversation")
    page.see("2 messages")
    page.open(f"trace?id={name}&until=1d", "No message was found.")
