// The list of topics.

import { ask, field, input, numberInput, parsePairs } from "../dialog.js";
import { html } from "../html.js";
import { addList } from "../list.js";
import { api, send } from "../page.js";
import { badge, button, bytes, count, empty, linkButton, rate, route, rowLink } from "../view.js";

/** @typedef {import("../types").TopicRow} TopicRow */

/** @param {import("../page.js").Page} page */
export function show(page) {
  page.head("Topics", { actions: button("Create topic", createTopic, "primary") });
  const path = addList(page, {
    noun: "topics",
    whenNoMatch: noSuchTopic,
    whenEmpty: () =>
      empty(
        "There are no topics yet",
        "A topic stores records in order. Create one, and then produce a record to it.",
        button("Create the first topic", createTopic),
      ),
    columns: [
      ["Topic", ({ name }) => rowLink(route(["topics", name]), name)],
      ["Replicas in sync", health],
      ["Partitions", (topic) => count(topic.partitions), "number minor", "partitions"],
      ["Records", (topic) => count(topic.records), "number", "records"],
      ["Size", (topic) => bytes(topic.bytes), "number minor", "bytes"],
      ["Records/s", (topic) => rate(topic.records_per_second), "number minor", "records_per_second"],
      ["Actions", ({ name }) => linkButton("Messages", route(["messages"], { topic: name }), "small"), "actions minor"],
    ],
  });
  page.equivalent = () => ({ commands: [["topic", "list"]], requests: [{ path: path() }] });
}

export const noSuchTopic = () =>
  empty(
    "No topic has such a name",
    "To find a record by its key, first choose its topic, and then search its messages.",
  );

/** @param {TopicRow} topic */
function health(topic) {
  if (topic.leaderless > 0) return badge("critical", `${topic.leaderless} without a leader`);
  return badge(
    topic.under_replicated > 0 ? "warning" : "good",
    `${count(topic.in_sync_min)} of ${topic.replication_factor}`,
  );
}

function createTopic() {
  ask({
    title: "Create a topic",
    action: "Create",
    body: html`${field("Name", input("name", "", { required: true }))}
      <div class="fields">
        ${field("Partitions", numberInput("partitions", 6, 1), "Can be raised later, but not lowered.")}
        ${field("Replicas", numberInput("replicas", "", 1, false), "Empty for the cluster's default.")}
      </div>
      ${field("Settings (optional)", html`<textarea name="config" rows="3" placeholder="retention.ms=86400000"></textarea>`, "One NAME=VALUE per line.")}`,
    async run({ name, partitions, replicas, config }) {
      const replication = replicas ? { replication_factor: Number(replicas) } : {};
      await send("POST", api(["topics"]), {
        name,
        partitions: Number(partitions),
        ...replication,
        config: Object.fromEntries(parsePairs(config)),
      });
      location.assign(route(["topics", name]));
      return `Created the topic ${name}.`;
    },
  });
}
