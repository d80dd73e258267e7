// The list of queues.

import { snippet } from "../dialog.js";
import { html } from "../html.js";
import { addList } from "../list.js";
import { age, badge, button, count, empty, route, rowLink } from "../view.js";
import { createQueue } from "./queue-changes.js";

/** @param {import("../page.js").Page} page */
export function show(page) {
  page.head("Queues", { actions: button("Create queue", createQueue, "primary") });
  addQueues(page, ["queues"]);
}

/** Lists all queues, or those of a topic. @param {import("../page.js").Page} page @param {string[]} names */
export function addQueues(page, names) {
  const path = addList(page, {
    noun: "queues",
    names,
    whenEmpty: () =>
      empty(
        "There are no queues yet",
        "A queue shares the records of topics among workers, with retries and dead letters.",
        snippet(`duramen queue create NAME${names.length > 1 ? " --topic TOPIC" : ""}`),
      ),
    columns: [
      [
        "Queue",
        (queue) =>
          html`${rowLink(route(["queues", queue.name]), queue.name)} ${!queue.is_complete && badge("warning", "counts incomplete")}`,
      ],
      ["Topics", ({ topics }) => topics.map(({ topic }) => topic).join(", "), "clip minor"],
      ["Ready", ({ available }) => count(available), "number", "available"],
      ["Workers", ({ workers }) => count(workers), "number minor", "workers"],
      ["Leased", ({ leased }) => count(leased), "number minor", "leased"],
      ["Waiting", ({ waiting }) => count(waiting), "number minor", "waiting"],
      ["Dead letters", ({ dead }) => (dead ? badge("critical", count(dead)) : count(dead)), "number", "dead"],
      ["Oldest", ({ oldest }) => age(oldest), "number minor"],
    ],
  });
  page.equivalent = () => ({ commands: [["queue", "list"]], requests: [{ path: path() }] });
}
