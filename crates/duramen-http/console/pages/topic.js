// One topic: its rates, partitions and settings.

import { charts, toSeries } from "../chart.js";
import { ask, checkbox, field, input, numberInput } from "../dialog.js";
import { html } from "../html.js";
import { Pager, replicaChips, settingsTable, topicTabs } from "../list.js";
import { api, send } from "../page.js";
import {
  badge,
  button,
  bytes,
  bytesPerSecond,
  count,
  duration,
  empty,
  linkButton,
  notice,
  rate,
  route,
  rowLink,
  section,
  stats,
  sum,
} from "../view.js";
import { addGroups } from "./groups.js";
import { addQueues } from "./queues.js";

/** @typedef {import("../types").Topic} Topic */

/** @type {Map<string | undefined, string>} */
const TABS = new Map([
  ["groups", "Groups"],
  ["queues", "Queues"],
  ["settings", "Settings"],
]);

/** @param {import("../page.js").Page} page @param {string} name @param {string} [tab] */
export function show(page, name, tab) {
  const path = api(["topics", name]);
  const isSettings = tab === "settings";
  page.head(name, {
    parent: ["Topics", "#/topics"],
    actions: [
      button("Delete", () => deleteTopic(name), "destructive"),
      linkButton("Browse messages", route(["messages"], { topic: name }), "primary"),
    ],
  });
  page.equivalent = () => ({
    commands: [["topic", "describe", { operand: name }]],
    requests: [{ path }, { path: `${path}/history` }],
  });
  page.add(topicTabs(name, TABS.get(tab) ?? "Partitions"));
  if (tab === "queues") return addQueues(page, ["topics", name, "queues"]);
  if (tab === "groups") return addGroups(page, ["topics", name, "groups"]);
  if (isSettings) return void page.live(() => page.get(path), drawSettings, 5000);
  const pager = new Pager(() => live.redraw());
  const tierPager = new Pager(() => live.redraw());
  const live = page.live(
    () => Promise.all([page.get(path), page.get(api(["topics", name, "history"]))]),
    ([topic, history]) => html`${draw(topic, history, pager)}${topic.tier && drawTier(topic.tier, tierPager)}`,
    2000,
  );
}

/** @param {Topic["partitions"][0]} partition */
const recordsIn = ({ high_watermark: end, log_start_offset: start }) =>
  end == null || start == null ? null : end - start;

/** Returns the figures that say how long records stay. @param {Topic} topic @returns {[string, string][]} */
function retention({ config }) {
  const value = (/** @type {string} */ name) => config.find((setting) => setting.name === name)?.value;
  const policy = value("cleanup.policy");
  // The settings need their own permission.
  if (policy == null) return [["Retention", duration(null)]];
  if (policy === "compact") return [["Retention", "compacted"]];
  const ms = Number(value("retention.ms"));
  const size = Number(value("retention.bytes"));
  const title = policy === "delete" ? "Retention" : "Retention, also compacted";
  /** @type {[string, string][]} */
  const figures = [[title, ms < 0 ? "unlimited" : duration(ms)]];
  if (size >= 0) figures.push(["Limit per partition", bytes(size)]);
  return figures;
}

/** @param {Topic} topic @param {import("../types").TopicHistory} history @param {Pager} pager */
function draw(topic, history, pager) {
  const { name, partitions } = topic;
  const unhealthy = partitions.filter((one) => one.leader == null || one.in_sync.length < one.replicas.length).length;
  const records = partitions.map(recordsIn);
  return html`${stats([
    ["Records", count(records.includes(null) ? null : sum(records))],
    ["Size on disk", bytes(topic.bytes)],
    ...retention(topic),
    ["Partitions", count(partitions.length)],
    ["Replicas", count(topic.replication_factor)],
    [
      "Partitions with all replicas in sync",
      `${count(partitions.length - unhealthy)} of ${count(partitions.length)}`,
      unhealthy > 0 && "warning",
    ],
  ])}${charts([
    { title: "Records per second", series: [toSeries("Produced", history, history.records_per_second)], format: rate },
    {
      title: "Bytes per second",
      series: [toSeries("Produced", history, history.bytes_per_second)],
      format: bytesPerSecond,
    },
  ])}${section(
    "Partitions",
    pager.table("Partitions", partitions, [
      ["Partition", ({ partition }) => rowLink(route(["partitions", name, partition]), `${name}/${partition}`)],
      ["Leader", ({ leader }) => (leader == null ? badge("critical", "none") : `Node ${leader}`)],
      ["Replicas", (one) => replicaChips(one.replicas.map((node) => ({ node, in_sync: one.in_sync.includes(node) })))],
      ["First offset", (one) => count(one.log_start_offset), "number minor"],
      ["End offset", (one) => count(one.high_watermark), "number minor"],
      ["Records", (one) => count(recordsIn(one)), "number"],
    ]),
    button("Change partitions or replicas", () => resize(topic), "small"),
  )}`;
}

/** @param {NonNullable<Topic["tier"]>} tier @param {Pager} pager */
function drawTier({ partitions, disk_full_in_ms }, pager) {
  const stalled = partitions.find((one) => one.stalled);
  const warning =
    stalled &&
    notice(
      "warning",
      `The tier of partition ${stalled.partition} is stalled`,
      stalled.last_error ?? "The upload is overdue.",
    );
  return section(
    "Tiered storage",
    html`${warning}${stats([
      ["On disk", bytes(sum(partitions.map((one) => one.local_bytes)))],
      ["In the tier", bytes(sum(partitions.map((one) => one.tier_bytes)))],
      ["Not uploaded", bytes(sum(partitions.map((one) => one.pending_bytes)))],
      ["Without uploads, a disk is full in", duration(disk_full_in_ms)],
    ])}${pager.table("Tiers", partitions, [
      ["Partition", (one) => `${one.topic}/${one.partition}`],
      ["Uploads", (one) => (one.stalled ? badge("warning", "stalled") : one.paused ? "paused" : "on")],
      ["Disk start", (one) => count(one.local_start_offset), "number minor"],
      ["On disk", (one) => bytes(one.local_bytes), "number minor"],
      ["Tier end", (one) => count(one.tier_end_offset), "number minor"],
      ["In the tier", (one) => bytes(one.tier_bytes), "number"],
      ["Oldest not uploaded", (one) => duration(one.pending_age_ms), "number"],
    ])}`,
  );
}

/** @param {Topic} topic */
const drawSettings = ({ name, config }) =>
  config.length
    ? settingsTable(config, (setting) => editSetting(name, setting))
    : empty("The settings are hidden", "They need the permission DescribeConfigs.");

/** @param {string} topic @param {import("../types").Setting} setting */
function editSetting(topic, { name, value, explicit, documentation }) {
  const warning =
    /^(retention|cleanup)/.test(name) &&
    notice("warning", "This setting can delete records", "Deleted records cannot be restored by changing it back.");
  ask({
    title: `Change ${name}`,
    action: "Save",
    body: html`${field("Value", input("value", value), documentation)}${explicit && checkbox("unset", "Use the default instead")}${warning}`,
    async run(fields) {
      await send("PATCH", api(["topics", topic]), fields.unset ? { unset: [name] } : { set: { [name]: fields.value } });
      return `Changed ${name}.`;
    },
  });
}

/** @param {Topic} topic */
function resize({ name, partitions: { length }, replication_factor: replicas }) {
  ask({
    title: `Change partitions or replicas of ${name}`,
    action: "Change",
    body: html`<div class="fields">${field("Partitions", numberInput("partitions", length, length))}${field("Replicas", numberInput("replicas", replicas, 1))}</div>
      ${notice("warning", "Partitions cannot be removed again", "With more partitions, most keys change their partition. New records of a key can then be processed before its old ones.")}`,
    async run(fields) {
      const changed = (/** @type {string} */ text, /** @type {number} */ old) =>
        Number(text) === old ? undefined : Number(text);
      await send("PATCH", api(["topics", name]), {
        partitions: changed(fields.partitions, length),
        replication_factor: changed(fields.replicas, replicas),
      });
      return `Changed ${name}.`;
    },
  });
}

/** @param {string} name */
function deleteTopic(name) {
  ask({
    title: `Delete the topic ${name}?`,
    action: "Delete the topic",
    isDestructive: true,
    typed: name,
    body: html`<p>All its records are deleted, and so are the messages and dead letters that queues have in it. This cannot be undone.</p>`,
    async run() {
      await send("DELETE", api(["topics", name]));
      location.assign("#/topics");
      return `Deleted the topic ${name}.`;
    },
  });
}
