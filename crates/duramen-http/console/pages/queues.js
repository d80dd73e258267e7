// The list of queues.

import { snippet } from "../dialog.js";
import { html } from "../html.js";
import { addList } from "../list.js";
import { age, badge, button, count, empty, route, rowLink } from "../view.js";
import { createQueue } from "./queue-changes.js";

/** @param {import("../page.js").Page} page */
export function show(page) {
  page.head("Queues", { actions: button("Create queue", createQueue, "primary") });
  const path = addList(page, {
    noun: "queues",
    whenEmpty: () =>
      empty(
        "There are no queues yet",
        "A queue shares the records of topics among workers, with retries and dead letters.",
        snippet("duramen queue create NAME"),
      ),
    columns: [
      [
        "Queue",
        (queue) =>
          html`${rowLink(route(["queues", queue.name]), queue.name)} ${!queue.is_complete && badge("warning", "counts incomplete")}`,
      ],
      ["Topics", ({ topics }) => topics.map(({ topic }) => topic).join(", "), "clip minor"],
      ["Workers", ({ workers }) => count(workers), "number minor", "workers"],
      ["Backlog", ({ backlog }) => count(backlog), "number", "backlog"],
      ["Ready", ({ ready }) => count(ready), "number minor", "ready"],
      ["Leased", ({ leased }) => count(leased), "number minor", "leased"],
      ["Waiting", ({ waiting }) => count(waiting), "number minor", "waiting"],
      ["Dead letters", ({ dead }) => (dead ? badge("critical", count(dead)) : count(dead)), "number", "dead"],
      ["Oldest", ({ oldest }) => age(oldest), "number minor"],
    ],
  });
  page.equivalent = () => ({ commands: [["queue", "list"]], requests: [{ path: path() }] });
}
