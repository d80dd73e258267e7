// One consumer group: why it lags, its lag over time, its partitions and its members.

import { charts, toSeries } from "../chart.js";
import { ask } from "../dialog.js";
import { html } from "../html.js";
import { Pager } from "../list.js";
import { api, send } from "../page.js";
import {
  badge,
  button,
  count,
  duration,
  empty,
  linkButton,
  notice,
  prose,
  rate,
  route,
  rowLink,
  section,
  sentence,
  stats,
  time,
  toast,
} from "../view.js";
import { resetOffsets } from "./reset.js";

/** @typedef {import("../types").Group} Group */
/** @typedef {import("../types").NamedPartition} NamedPartition */

/** The reasons that need no action. */
const HARMLESS = new Set(["at-end", "reading"]);

/** The title and the advice for the common reasons. docs/use/groups.md lists all of them. @type {Record<string, [string, string]>} */
const CAUSES = {
  "no-members": ["No consumer is running", "Start a consumer with this group's name."],
  "nothing-matches": ["The subscription matches no topic", "Compare it with the list of topics."],
  "not-subscribed": ["No member reads a topic that has offsets", "Subscribe to the topic, or delete its offsets."],
  "waits-for-revocation": ["A member has not released its partitions", "Wait for the member, or remove it below."],
  silent: [
    "A member sends no heartbeats",
    "Check its process and its network. If it will not return, remove it below.",
  ],
  away: ["A static member has left", "Start it, or remove it below."],
  idle: ["There are more members than partitions", "Stop some members, or add partitions."],
  "never-committed": ["A member has not committed anything yet", "Check whether its handler finishes."],
  stalled: ["A member has stopped committing", "Check its handler. To skip records, reset the offsets."],
  "below-log-start": ["Retention has deleted unread records", "Reset the offsets, or keep records longer."],
  "past-end": ["An offset is beyond the end of its topic", "Reset the offsets."],
  "no-leader": ["A partition's leader does not answer", "The lag is unknown until it does."],
};

/** @param {import("../page.js").Page} page @param {string} name */
export function show(page, name) {
  const path = api(["groups", name]);
  const reset = () => page.get(path).then(resetOffsets, (error) => toast(error.message));
  page.head(name, {
    parent: ["Groups", "#/groups"],
    actions: [button("Delete", () => deleteGroup(name), "destructive"), button("Reset offsets", reset, "primary")],
  });
  page.equivalent = () => ({
    commands: [
      ["group", "describe", { operand: name }],
      ["group", "explain", { operand: name }],
    ],
    requests: [{ path }, { path: `${path}/history` }],
  });
  const pagers = [new Pager(() => live.redraw()), new Pager(() => live.redraw())];
  const live = page.live(
    () => Promise.all([page.get(path), page.get(api(["groups", name, "history"]))]),
    ([group, history]) => draw(group, history, pagers),
    2000,
  );
}

/** Formats partitions with ranges, such as "orders 0-2, 5". @param {NamedPartition[]} partitions */
export function compact(partitions) {
  const topics = [...Map.groupBy(partitions, ({ topic }) => topic)].map(([topic, all]) => {
    const numbers = all.map(({ partition }) => partition).sort((a, b) => a - b);
    const starts = numbers.filter((number, at) => numbers[at - 1] !== number - 1);
    const ends = numbers.filter((number, at) => numbers[at + 1] !== number + 1);
    return `${topic} ${starts.map((start, at) => (start === ends[at] ? start : `${start}-${ends[at]}`)).join(", ")}`;
  });
  return topics.join("; ");
}

/** Says why the group lags, with one notice for each cause. @param {Group} group */
function verdict({ group, reasons, partitions, lag_records: lag }) {
  const all = [
    ...reasons.map((reason) => ({ reason, place: null })),
    ...partitions.flatMap((place) => (place.reason ? { reason: place.reason, place } : [])),
  ];
  const causes = [
    ...Map.groupBy(
      all.filter(({ reason }) => !HARMLESS.has(reason.code)),
      ({ reason }) => reason.code,
    ),
  ];
  if (causes.length === 0)
    return notice(
      "good",
      lag ? "The group is reading" : "The group has read all records",
      Boolean(lag) && "Nothing blocks its members. If the lag keeps growing, they are slower than the producers.",
    );
  return causes.map(([code, found]) => {
    const { text } = found[0].reason;
    const [title, advice] = CAUSES[code] ?? [sentence(code.replaceAll("-", " ")).slice(0, -1), ""];
    const places = found.flatMap(({ place }) => place ?? []);
    const explain =
      places.length > 0 && linkButton("Explain", route(["explain"], { topic: places[0].topic, group }), "small");
    return notice(
      lag === 0 && code !== "no-leader" ? "note" : "warning",
      `${title}${places.length ? ` (${compact(places)})` : ""}`,
      prose(`${sentence(text)} ${advice}`),
      explain,
    );
  });
}

/** @param {Group} group @param {import("../types").GroupHistory} history @param {Pager[]} pagers */
function draw(group, history, pagers) {
  const { members, partitions } = group;
  // The totals leave out the partitions whose leaders did not answer.
  const isLagKnown = !partitions.some(({ reason }) => reason?.code === "no-leader");
  const lagMs = history.lag_seconds.map((seconds) => seconds && seconds * 1000);
  const unread = (/** @type {import("../types").GroupPartition} */ { topic, partition, committed }) =>
    rowLink(route(["messages"], { topic, partition, from: "offset", offset: committed ?? 0 }), `${topic}/${partition}`);
  const status = (/** @type {import("../types").GroupPartition} */ { reason }) =>
    reason &&
    html`<span title=${reason.text}>${badge(HARMLESS.has(reason.code) ? "good" : "warning", reason.code.replaceAll("-", " "))}</span>`;
  return html`<div class="region">${verdict(group)}</div>${stats([
    ["Lag in records", count(isLagKnown ? group.lag_records : null)],
    ["Lag in time", duration(isLagKnown ? group.lag_ms_max : null)],
    ["Members", count(members.length)],
    ["Assignment", group.phase],
    ["Coordinator", group.coordinator == null ? "–" : `Node ${group.coordinator}`],
  ])}${charts([
    { title: "Lag in records", series: [toSeries("All partitions", history, history.lag_records)], format: rate },
    {
      title: "Lag in time",
      series: [toSeries("Oldest unread record", history, lagMs)],
      format: duration,
      isDuration: true,
    },
  ])}${section(
    "Partitions",
    partitions.length === 0
      ? empty("The group has no offsets")
      : pagers[0].table("Partitions", partitions, [
          ["Partition", unread],
          ["State", status],
          ["Lag", (one) => count(one.lag_records), "number"],
          ["Waiting for", (one) => duration(one.lag_ms), "number"],
          ["Committed", (one) => count(one.committed), "number minor"],
          ["End", (one) => count(one.high_watermark), "number minor"],
          ["Last commit", (one) => time(one.committed_at), "minor"],
          ["Member", (one) => prose(one.member ?? "–"), "clip minor"],
        ]),
  )}${
    members.length > 0 &&
    section(
      "Members",
      pagers[1].table("Members", members, [
        ["Member", (one) => html`${one.instance ?? one.member} ${one.away && badge("warning", "away")}`],
        ["Client", (one) => one.client, "minor"],
        [
          "Reads",
          (one) =>
            `${compact(one.reads) || "nothing"}${one.gives_back.length ? `; releases ${compact(one.gives_back)}` : ""}`,
          "wrap",
        ],
        ["Heartbeat", (one) => (one.heard_ago_ms == null ? "–" : `${duration(one.heard_ago_ms)} ago`), "number minor"],
        [
          "Actions",
          (one) => button("Remove", () => removeMember(group.group, one.member), "small destructive"),
          "actions",
        ],
      ]),
    )
  }`;
}

/** @param {string} group @param {string} member */
function removeMember(group, member) {
  ask({
    title: "Remove the member?",
    action: "Remove the member",
    isDestructive: true,
    body: html`<p>The partitions of <code>${member}</code> go to the remaining members, if there are any. If its process still runs, it joins again.</p>`,
    run: () => send("DELETE", api(["groups", group, "members", member])).then(() => "Removed the member."),
  });
}

/** @param {string} name */
function deleteGroup(name) {
  ask({
    title: `Delete the group ${name}?`,
    action: "Delete the group",
    isDestructive: true,
    typed: name,
    body: html`<p>Its committed offsets are lost. The records remain. A group with members cannot be deleted.</p>`,
    async run() {
      await send("DELETE", api(["groups", name]));
      location.assign("#/groups");
      return `Deleted the group ${name}.`;
    },
  });
}
