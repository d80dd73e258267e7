// The nodes: their state, their load, and which of them reach each other.

import { ask } from "../dialog.js";
import { html } from "../html.js";
import { api, send } from "../page.js";
import { badge, button, bytes, count, counted, duration, route, rowLink, section, table } from "../view.js";
import { findingList } from "./overview.js";

/** @typedef {import("../types").ClusterNode} ClusterNode */

/** @param {import("../page.js").Page} page */
export function show(page) {
  page.head("Nodes");
  page.equivalent = () => ({
    commands: [
      ["node", "list"],
      ["cluster", "describe"],
    ],
    requests: [{ path: api(["nodes"]) }],
  });
  page.live(() => page.get(api(["nodes"])), draw);
  page.live(
    () => page.get(api(["problems"])),
    ({ findings }) => {
      // Problems of partitions show what a failed node affects.
      const ofNodes = findings.filter(({ subjects }) =>
        subjects.some(({ node, partition }) => node != null || partition != null),
      );
      return ofNodes.length > 0 && section("Problems", findingList(ofNodes));
    },
    3000,
  );
}

/** @param {import("../types").Cluster} cluster */
function draw({ nodes, controller, this_node: thisNode }) {
  const actions = (/** @type {ClusterNode} */ one) => [
    one.report && Boolean(one.leaders) && nodes.length > 1 && button("Hand over", () => handOver(one), "small"),
    one.leaving ? button("Keep", () => keep(one), "small") : button("Remove", () => remove(one), "small destructive"),
  ];
  const roles = `Node ${thisNode} serves this console. ${controller == null ? "The metadata has no leader." : `Node ${controller} leads the metadata.`}`;
  return html`${table("Nodes", nodes, [
    ["Node", ({ node }) => html`<b>Node ${node}</b>`],
    ["State", stateOf],
    ["Address", ({ grpc }) => grpc, "minor"],
    ["Rack", ({ rack }) => rack || "–", "minor"],
    ["Version", ({ version }) => version || "–", "minor"],
    ["Leaders", ({ leaders }) => count(leaders), "number"],
    ["Replicas", ({ node, replicas }) => rowLink(route(["partitions"], { node }), count(replicas)), "number"],
    ["Data", ({ report }) => bytes(report?.bytes), "number minor"],
    ["Free disk", ({ report }) => bytes(report?.free_bytes), "number"],
    ["Fsync p99", ({ report }) => duration(report?.sync_p99_ms), "number minor"],
    ["Actions", actions, "actions"],
  ])}<p class="table-foot">${roles}</p>${nodes.length > 1 && section("Connections", connections(nodes))}`;
}

/** @param {ClusterNode} node */
function stateOf({ alive, report, disk_full: isFull, leaving, sickness, copy_bytes: left, copy_ms: time }) {
  if (!report) return badge("critical", alive ? "no answer" : "down");
  if (sickness) return badge("critical", `stepped aside: ${sickness}`);
  if (isFull) return badge("critical", "disk full");
  if (!alive) return badge("warning", "cut off");
  if (left && !leaving) {
    return badge("note", `${bytes(left)} to copy${time == null ? "" : `, about ${duration(time)}`}`);
  }
  return leaving ? badge("note", "leaving") : badge("good", "up");
}

/** @param {ClusterNode[]} nodes */
function connections(nodes) {
  /** @type {(to: ClusterNode) => import("../view.js").Column<ClusterNode>} */
  const column = (to) => [
    `To node ${to.node}`,
    ({ node, report }) => {
      if (node === to.node) return "–";
      if (!report) return badge("neutral", "unknown");
      return report.reaches.includes(to.node) ? badge("good", "connected") : badge("critical", "no connection");
    },
  ];
  return table("Connections", nodes, [["From", ({ node }) => `Node ${node}`], ...nodes.map(column)]);
}

/** @param {ClusterNode} node */
function handOver({ node, leaders }) {
  ask({
    title: `Hand over the leaderships of node ${node}?`,
    action: "Hand over",
    body: html`<p>Other nodes take over its ${counted(leaders ?? 0, "leadership")}. Clients pause for a moment. The leaderships return after a while.</p>`,
    async run() {
      const { moved, failed } = await send("POST", api(["nodes", node, "hand-over"]));
      return `Moved ${counted(moved, "leadership")}.${failed ? ` ${count(failed)} could not be moved.` : ""}`;
    },
  });
}

/** @param {ClusterNode} node */
function remove({ node, replicas }) {
  ask({
    title: `Remove node ${node} from the cluster?`,
    action: "Remove the node",
    isDestructive: true,
    typed: String(node),
    body: html`<p>Its ${counted(replicas ?? 0, "replica")} move to the other nodes first. The request is rejected if fewer nodes remain than a topic has replicas. You can cancel the removal until then.</p>`,
    run: () => send("DELETE", api(["nodes", node])).then(() => `Node ${node} is leaving.`),
  });
}

/** @param {ClusterNode} node */
function keep({ node }) {
  ask({
    title: `Keep node ${node}?`,
    action: "Keep the node",
    body: html`<p>This cancels its removal.</p>`,
    run: () => send("POST", api(["nodes", node, "keep"])).then(() => `Node ${node} stays in the cluster.`),
  });
}
