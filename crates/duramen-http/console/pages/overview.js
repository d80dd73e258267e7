// The first page: what is wrong now, and the last hour of the cluster.

import { charts, toSeries } from "../chart.js";
import { html } from "../html.js";
import { api, hasCode } from "../page.js";
import {
  badge,
  bytes,
  bytesPerSecond,
  count,
  counted,
  duration,
  empty,
  icon,
  linkButton,
  notice,
  prose,
  rate,
  route,
  section,
  sentence,
  stats,
  sum,
} from "../view.js";

/** @typedef {import("../types").Finding} Finding */

/** A finding shows this many objects until it is expanded. */
const EXAMPLES = 3;

/** Replaces the advice that only makes sense in a terminal. @type {Record<string, string>} */
const ADVICE = {
  "group-stuck": "Open a group to see what delays it.",
  "group-idle": "Start their consumers, or delete the groups that you no longer need.",
  "queue-idle": "Start their workers, or delete the queues that you no longer need.",
  "dead-letters": "Open a queue to see the errors, and to redrive or drop its dead letters.",
  "not-checked": "The checks need all nodes, and the permission to describe all topics and groups.",
};

/** Sets off the command at the end of a text. @param {string} text */
function withCommand(text) {
  const [, words, command] = /^(.*?)(duramen [a-z].*)?$/s.exec(text) ?? [];
  return command ? html`${words && sentence(words).slice(0, -1)}<code>${command}</code>` : sentence(words);
}

/** @param {import("../page.js").Page} page */
export async function show(page) {
  page.head("Overview");
  page.equivalent = () => ({
    commands: [["doctor"], ["top"]],
    requests: [{ path: api(["problems"]) }, { path: api(["history"]) }],
  });
  const isDenied =
    page.session.security !== "off" &&
    (await page.getFirst(api(["history"])).then(
      () => false,
      (error) => hasCode(error, "DENIED"),
    ));
  if (isDenied)
    return page.add(
      empty(
        "You may not see the health of the cluster",
        "It needs the permission Describe on the cluster.",
        linkButton("Go to your topics", "#/topics"),
      ),
    );
  page.live(() => page.get(api(["problems"])), drawProblems, 2000);
  page.live(() => page.get(api(["history"])), drawHistory, 5000);
}

/** @param {{healthy: boolean, findings: Finding[]}} problems */
function drawProblems({ healthy, findings }) {
  const urgent = findings.filter(({ severity }) => severity !== "note");
  const notes = findings.length - urgent.length;
  const tone = healthy ? "good" : (urgent[0]?.severity ?? "warning");
  const title = healthy
    ? "The cluster is healthy"
    : `${counted(urgent.length, "problem")} ${urgent.length === 1 ? "needs" : "need"} attention`;
  const calm = notes
    ? `Nothing is urgent. ${counted(notes, "note")} may be worth a look.`
    : "No check of nodes, partitions, groups or queues found a problem.";
  // A lost node causes more urgent findings, which would hide their cause.
  const down = findings.find(({ check }) => check === "node-down")?.subjects.map(({ node }) => node);
  const text = healthy
    ? calm
    : down &&
      html`<a href="#/nodes">${down.length === 1 ? `Node ${down[0]} is` : `Nodes ${down.join(", ")} are`} down.</a>`;
  return html`<div class="verdict" role="status">${notice(tone, title, text)}</div>${findingList(findings)}`;
}

/** Shows findings, each with links to the affected objects. @param {Finding[]} findings */
export const findingList = (findings) =>
  findings.length > 0 && html`<ul class="card findings">${findings.map(drawFinding)}</ul>`;

/** @param {Finding} finding */
function drawFinding({ severity, check, problem, advice, affected, subjects, omitted }) {
  const lines = affected.map((text, index) => {
    const target = check === "open-transaction" ? "#/transactions" : routeOf(subjects[index] ?? {});
    return html`<p>${target && target !== location.hash ? html`<a href=${target}>${prose(text)}</a>` : prose(text)}</p>`;
  });
  const more = lines.length - EXAMPLES + omitted;
  return html`<li class=${severity}>${icon(severity)}<div>
      <strong>${sentence(problem).slice(0, -1)}</strong>
      ${lines.slice(0, EXAMPLES)}
      ${more > 0 && html`<details><summary>${count(more)} more</summary>${lines.slice(EXAMPLES)}${omitted > 0 && html`<p>${count(omitted)} are not listed.</p>`}</details>`}
      <p class="muted">${ADVICE[check] ?? withCommand(advice)}</p>
    </div><span class="minor">${badge(severity, severity)}</span></li>`;
}

/** Returns the page that explains a finding. @param {import("../types").Subject} subject */
function routeOf({ node, topic, partition, group, queue }) {
  if (group != null) return route(["groups", group]);
  if (queue != null) return route(["queues", queue]);
  if (topic?.startsWith("__")) return route(["nodes"]);
  if (topic != null) return route(partition == null ? ["topics", topic] : ["partitions", topic, partition]);
  return node == null ? null : route(["nodes"]);
}

/** @param {import("../types").ClusterHistory} history */
function drawHistory(history) {
  const { nodes, nodes_missing: missing } = history;
  const byNode = (/** @type {import("../types").Measure} */ measure) =>
    nodes.map((node) => toSeries(`Node ${node.node}`, history, node[measure]));
  const newest = (/** @type {import("../types").Measure} */ measure) =>
    nodes.map((node) => node[measure].at(-1) ?? node[measure].at(-2));
  const total = (nodes[0]?.records_per_second ?? []).map((_, index) =>
    sum(nodes.map((node) => node.records_per_second[index])),
  );
  const free = newest("disk_free_bytes").filter((value) => value != null);
  const all = new Set([...nodes.map(({ node }) => node), ...missing]).size;
  return html`${stats([
    ["Nodes up", html`<a href="#/nodes">${all - missing.length} of ${all}</a>`, missing.length > 0 && "critical"],
    ["Records/s", rate(sum(newest("records_per_second")))],
    ["Produced", bytesPerSecond(sum(newest("bytes_per_second")))],
    ["Consumed", bytesPerSecond(sum(newest("read_bytes_per_second")))],
    ["Least free disk", bytes(free.length ? Math.min(...free) : null)],
  ])}${section(
    "Last hour",
    charts([
      { title: "Records per second", series: [toSeries("All nodes", history, total)], format: rate },
      { title: "Produce latency, p99", series: byNode("produce_p99_ms"), format: duration, isDuration: true },
      { title: "Fsync latency, p99", series: byNode("sync_p99_ms"), format: duration, isDuration: true },
      { title: "Free disk space", series: byNode("disk_free_bytes"), format: bytes },
    ]),
  )}`;
}
