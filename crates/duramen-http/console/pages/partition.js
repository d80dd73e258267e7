// One partition: the state of each replica as its leader sees it.

import { ask, field, select } from "../dialog.js";
import { html } from "../html.js";
import { ApiError, api, send } from "../page.js";
import {
  badge,
  button,
  bytes,
  count,
  duration,
  linkButton,
  notice,
  route,
  section,
  stats,
  table,
  toast,
} from "../view.js";

/** @typedef {import("../types").Partition} Partition */

/** @param {import("../page.js").Page} page @param {string} topic @param {string} number */
export function show(page, topic, number) {
  const path = api(["partitions"], { topic, partition: number });
  page.head(`${topic}/${number}`, {
    parent: ["Partitions", "#/partitions"],
    actions: [
      linkButton("Topic", route(["topics", topic])),
      linkButton("Browse messages", route(["messages"], { topic, partition: number })),
    ],
  });
  page.equivalent = () => ({ commands: [["topic", "describe", { operand: topic }]], requests: [{ path }] });
  const load = async () => {
    const [found] = (await page.get(path)).partitions;
    if (!found) throw new ApiError({ error: "UNKNOWN_PARTITION", text: `there is no partition ${topic}/${number}` });
    return /** @type {Partition} */ (found);
  };
  page.live(load, (partition) => draw(page, partition));
}

/** @param {import("../page.js").Page} page @param {Partition} partition */
function draw(page, partition) {
  const { leader, replicas, replacement } = partition;
  const moving =
    replacement &&
    notice(
      "note",
      describeMove(replacement),
      replacement.state,
      button("Cancel the move", () => cancelMove(partition, replacement)),
    );
  const actions = (/** @type {import("../types").Replica} */ { node, in_sync: isInSync }) => [
    node !== leader && isInSync && button("Make leader", () => lead(partition, node), "small"),
    button("Move", () => move(page, partition, node).catch((error) => toast(error.message)), "small"),
  ];
  return html`<div class="region">${leader == null && notice("critical", "The partition has no leader", "It accepts no records until a majority of its replicas can reach each other.")}${moving}</div>
    ${stats([
      ["Leader", leader == null ? "none" : `Node ${leader}`, leader == null && "critical"],
      ["Term", count(partition.term)],
      ["First offset", count(partition.log_start_offset)],
      ["End offset", count(partition.high_watermark)],
      ["Size", bytes(partition.bytes)],
    ])}${section(
      "Replicas",
      table("Replicas", replicas, [
        ["Node", ({ node }) => html`<a href="#/nodes">Node ${node}</a>`],
        ["Role", ({ role }) => role ?? "–"],
        ["State", (one) => (one.in_sync ? badge("good", "in sync") : badge("warning", "out"))],
        ["Last entry", (one) => count(one.last_entry), "number"],
        ["Lacks", (one) => count(one.lag_entries), "number"],
        [
          "Fsync confirmed",
          (one) => (one.synced_ago_ms == null ? "–" : `${duration(one.synced_ago_ms)} ago`),
          "number",
        ],
        ["Why it is out", (one) => one.problem ?? "–", "wrap"],
        ["Actions", actions, "actions"],
      ]),
    )}`;
}

/** @param {import("../types").Replacement} replacement */
function describeMove({ from, to }) {
  if (from && to) return `A replica is moving from node ${from} to node ${to}`;
  return to ? `A replica is being added on node ${to}` : `The replica on node ${from} is being removed`;
}

/** @template {"leader" | "move"} Action @param {Partition} partition @param {Action} action */
const pathOf = ({ topic, partition }, action) => api(["topics", topic, "partitions", partition, action]);

/** @param {Partition} partition @param {number} to */
function lead(partition, to) {
  ask({
    title: `Make node ${to} the leader?`,
    action: "Make leader",
    body: html`<p>Clients of ${partition.topic}/${partition.partition} pause for a moment. The balancer may choose another leader later.</p>`,
    run: () => send("POST", pathOf(partition, "leader"), { to }).then(() => `Node ${to} is the leader.`),
  });
}

/** @param {import("../page.js").Page} page @param {Partition} partition @param {number} from */
async function move(page, partition, from) {
  const { nodes } = await page.get(api(["cluster"]));
  const targets = nodes.filter(
    ({ node, alive, leaving }) => alive && !leaving && !partition.replicas.some((replica) => replica.node === node),
  );
  if (targets.length === 0)
    return toast("Every running node already has a replica of this partition. Add a node first.");
  ask({
    title: `Move the replica from node ${from}`,
    action: "Move",
    body: field(
      "To",
      select(
        "to",
        targets.map(({ node, rack }) => [node, `Node ${node}${rack && ` in ${rack}`}`]),
      ),
      "The old replica is removed when the new one has caught up.",
    ),
    run: ({ to }) =>
      send("POST", pathOf(partition, "move"), { from, to: Number(to) }).then(
        () => `The replica is moving to node ${to}.`,
      ),
  });
}

/** @param {Partition} partition @param {import("../types").Replacement} replacement */
function cancelMove(partition, { from, to }) {
  ask({
    title: "Cancel the move?",
    action: "Cancel the move",
    body: html`<p>The data that was copied so far is discarded.</p>`,
    run: () => send("POST", pathOf(partition, "move"), { from, to, cancel: true }).then(() => "Canceled the move."),
  });
}
