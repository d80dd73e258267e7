// The list of partitions, with their leaders and replicas.

import { html } from "../html.js";
import { addList, replicaChips } from "../list.js";
import { badge, bytes, count, empty, linkButton, route, rowLink } from "../view.js";

/** @typedef {import("../types").Partition} Partition */

/** @param {import("../page.js").Page} page */
export function show(page) {
  const { node, unhealthy } = page.query;
  const narrow = (/** @type {import("../view.js").Parameters} */ change) =>
    location.assign(route(["partitions"], { ...page.query, ...change }));
  page.head(node ? `Partitions on node ${node}` : "Partitions");
  const path = addList(page, {
    noun: "partitions",
    parameters: { node, unhealthy },
    pauseMs: 1000,
    search: { label: "Search by topic", parameter: "search" },
    tools: html`${node && linkButton("Show all nodes", route(["partitions"], { unhealthy }), "quiet")}
      <label class="check"><input type="checkbox" checked=${Boolean(unhealthy)} @change=${() => narrow({ unhealthy: !unhealthy })}>Only with problems</label>`,
    whenEmpty: () =>
      unhealthy
        ? empty("No partition has a problem", "Each has a leader, and all replicas are in sync.")
        : empty("There are no partitions"),
    columns: [
      [
        "Partition",
        ({ topic, partition }) => rowLink(route(["partitions", topic, partition]), `${topic}/${partition}`),
      ],
      ["State", stateOf],
      ["Leader", ({ leader }) => (leader == null ? "–" : `Node ${leader}`)],
      ["Term", ({ term }) => count(term), "number"],
      ["Replicas", ({ replicas }) => replicaChips(replicas)],
      ["End offset", (one) => count(one.high_watermark), "number minor"],
      ["Size", (one) => bytes(one.bytes), "number minor"],
    ],
  });
  page.equivalent = () => ({ commands: [["topic", "list", "--json"]], requests: [{ path: path() }] });
}

/** @param {Partition} partition */
export function stateOf({ leader, healthy, replacement }) {
  if (leader == null) return badge("critical", "no leader");
  if (replacement) return badge("note", "moving");
  return healthy ? badge("good", "healthy") : badge("warning", "replica out");
}
