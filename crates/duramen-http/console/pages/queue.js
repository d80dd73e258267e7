// One queue: its counts, its messages in each state, and its dead letters.

import { charts, toSeries } from "../chart.js";
import { ask, checkbox, field, input, numberInput, openDialog, snippet } from "../dialog.js";
import { find, html, render } from "../html.js";
import { Pager, addList, settingsTable, tabs } from "../list.js";
import { api, send } from "../page.js";
import { preview } from "../value.js";
import {
  age,
  badge,
  button,
  count,
  counted,
  empty,
  facts,
  failure,
  linkButton,
  loading,
  notice,
  prose,
  rate,
  route,
  rowLink,
  section,
  sentence,
  stats,
  sum,
  time,
  toast,
} from "../view.js";
import { addBindings } from "./exchanges.js";
import { deleteQueue, purgeQueue } from "./queue-changes.js";
import { drawRecord, keyOf, valuePreview } from "./record.js";
import { addSessions } from "./sessions.js";

/** @typedef {import("../page.js").Page} Page */
/** @typedef {import("../types").Queue} Queue */
/** @typedef {import("../types").Message} Message */
/** @typedef {import("../types").QueueExplanation} QueueExplanation */

/** For each state: its title, the heading of the message's time, and what it means. @type {Record<string, [string, string, string]>} */
const STATES = {
  dead: ["Dead letters", "Failed at", "A message becomes a dead letter when it is rejected or fails too often."],
  ready: [
    "Ready",
    "Produced at",
    "Ready messages wait for a worker. This list includes the backlog, which no worker has asked for yet.",
  ],
  leased: ["Leased", "Lease ends", "Leased messages are being processed by a worker."],
  waiting: ["Waiting", "Due at", "Waiting messages are delayed, or will be retried."],
  parked: ["Parked", "Produced at", "Parked messages wait behind a dead letter with the same key."],
};

/** @param {Queue} queue @param {import("../types").State} state */
const total = ({ partitions }, state) => sum(partitions.map((partition) => partition[state]));

/** Counts the messages that wait for a worker, examined or not. @param {Queue["partitions"][0]} partition */
const available = ({ backlog, ready }) => sum([backlog, ready]);

/** @param {import("../types").Place} message */
const idOf = ({ topic, partition, offset }) => `${topic}/${partition}/${offset}`;

/** @param {Page} page @param {string} name @param {string} [chosen] */
export async function show(page, name, chosen) {
  const path = api(["queues", name]);
  page.head(name, {
    parent: ["Queues", "#/queues"],
    actions: [
      button("Purge", () => purgeQueue(name), "destructive"),
      button("Delete", () => deleteQueue(name), "destructive"),
    ],
  });
  page.equivalent = () => ({
    commands: [
      ["queue", "describe", { operand: name }],
      ["queue", "explain", { operand: name }],
    ],
    requests: [{ path }, { path: `${path}/explain` }],
  });
  const queue = await page.getFirst(path);
  const tab = chosen ?? (total(queue, "dead") ? "dead" : "partitions");
  page.live(() => page.get(path), drawCounts, 2000);
  const hasSessions = queue.settings.some((it) => it.name === "sessions" && it.value === "on");
  const all = [
    ["partitions", "Partitions"],
    ...Object.entries(STATES).map(([state, [title]]) => [state, title]),
    ...(hasSessions ? [["sessions", "Sessions"]] : []),
    ["bindings", "Bindings"],
    ["settings", "Settings"],
  ];
  page.add(tabs(all.map(([key, title]) => [title, route(["queues", name, key]), key === tab])));
  if (Object.hasOwn(STATES, tab)) return addMessages(page, name, tab);
  if (tab === "sessions") return addSessions(page, name);
  if (tab === "bindings") return addBindings(page, "queues", name);
  const declared = Object.entries(queue.arguments);
  if (tab === "settings")
    return page.add([
      declared.length > 0 && section("Arguments of AMQP", facts(declared)),
      settingsTable(queue.settings),
      section("To change a setting", snippet("duramen queue alter NAME --set KEY=VALUE")),
    ]);
  page.live(() => page.get(api(["queues", name, "history"])), drawHistory, 5000);
  const pager = new Pager(() => live.redraw());
  // Describing a queue needs fewer permissions than explaining it.
  let mayExplain = true;
  const explain = () =>
    mayExplain &&
    page.get(api(["queues", name, "explain"])).then(
      (answer) => answer.explanations,
      (error) => void (mayExplain = error.code !== "DENIED"),
    );
  const live = page.live(
    () => Promise.all([page.get(path), explain()]),
    ([current, explanations]) => drawPartitions(current, explanations || [], pager),
    5000,
  );
}

/** @param {import("../types").QueueHistory} history */
const drawHistory = (history) =>
  charts([
    {
      title: "Messages per second",
      series: [toSeries("New", history, history.new_per_second), toSeries("Done", history, history.done_per_second)],
      format: rate,
    },
    {
      title: "Messages in the queue",
      series: [toSeries("Open", history, history.open), toSeries("Dead", history, history.dead)],
      format: rate,
    },
  ]);

/** @param {Queue} queue */
function drawCounts(queue) {
  const { name, job, partitions } = queue;
  const silent = partitions.filter(({ error }) => error).length;
  const oldest = Math.min(...partitions.map((partition) => partition.oldest ?? Infinity));
  const linked = (/** @type {import("../types").State} */ state) =>
    html`<a href=${route(["queues", name, state])}>${count(total(queue, state))}</a>`;
  const stop = () =>
    send("DELETE", api(["queues", name, "job"])).then(
      () => toast("Stopped the job."),
      (error) => toast(error.message),
    );
  const workers = new Set(partitions.flatMap((partition) => partition.workers ?? [])).size;
  return html`${stats([
    [
      "Ready for a worker",
      html`<a href=${route(["queues", name, "ready"])}>${count(sum(partitions.map(available)))}</a>`,
    ],
    ["Leased", linked("leased")],
    ["Waiting", linked("waiting")],
    ["Dead letters", linked("dead"), Boolean(total(queue, "dead")) && "critical"],
    ["Workers", count(workers)],
    ["Oldest", age(Number.isFinite(oldest) ? oldest : null)],
  ])}${silent > 0 && notice("warning", `No answer from ${counted(silent, "partition")}`, "The counts are incomplete.")}${
    job?.state === "running" &&
    notice(
      "note",
      `A ${job.action} is running`,
      `${count(job.processed)} of ${count(job.total)} dead letters are done.`,
      button("Stop", stop, "small"),
    )
  }`;
}

/** @param {Queue} queue @param {QueueExplanation[]} explanations @param {Pager} pager */
function drawPartitions({ partitions }, explanations, pager) {
  const next = new Map(explanations.map(({ topic, partition, text }) => [`${topic}/${partition}`, text]));
  return pager.table("Partitions", partitions, [
    [
      "Partition",
      ({ topic, partition }) => rowLink(route(["messages"], { topic, partition }), `${topic}/${partition}`),
    ],
    ["Ready", (partition) => count(available(partition)), "number"],
    ["Leased", ({ leased }) => count(leased), "number minor"],
    ["Waiting", ({ waiting }) => count(waiting), "number minor"],
    ["Dead", ({ dead }) => count(dead), "number"],
    ["Parked", ({ parked }) => count(parked), "number minor"],
    ["Next message", ({ topic, partition, error }) => prose(error ?? next.get(`${topic}/${partition}`) ?? "–"), "wrap"],
  ]);
}

/** Lists messages without leasing them. @param {Page} page @param {string} queue @param {string} state */
function addMessages(page, queue, state) {
  const [title, timeHeading, meaning] = STATES[state];
  const isDead = state === "dead";
  const forAll = (/** @type {"redrive" | "drop"} */ action) => () =>
    changeDead(queue, action, { filter: page.query.filter || undefined });
  /** @type {import("../view.js").Column<Message>[]} */
  const columns = [
    [
      "Message",
      (message) => html`<button data-open @click=${() => openMessage(page, queue, message)}>${idOf(message)}</button>`,
    ],
    [timeHeading, (message) => time(timeHeading === "Produced at" ? message.timestamp : message.time), "minor"],
    ["Key", (message) => preview(keyOf(message), 64), "clip minor"],
    ["Failures", ({ failures }) => count(failures), "number minor"],
    isDead
      ? ["Reason", ({ cause, error }) => html`${badge("critical", cause)} ${error}`, "fill"]
      : ["Value", valuePreview, "fill"],
    isDead
      ? ["Actions", (message) => deadActions(queue, message), "actions minor"]
      : state === "leased"
        ? ["Worker", ({ worker }) => worker, "clip minor"]
        : ["Last error", ({ error }) => error ?? "–", "clip minor"],
  ];
  const path = addList(page, {
    noun: "messages",
    label: title,
    names: ["queues", queue, "messages"],
    parameters: { state },
    search: { label: "Filter, such as key == order-17", parameter: "filter", onEnter: true },
    tools: isDead && [button("Drop all…", forAll("drop"), "destructive"), button("Redrive all…", forAll("redrive"))],
    whenEmpty: () => empty(isDead ? "There are no dead letters" : `No message is ${state}`, meaning),
    columns,
  });
  page.equivalent = () => ({
    commands: [
      [
        isDead ? ["dlq", "list", { operand: queue }] : ["queue", "peek", { operand: queue }, "--state", state],
        page.query.filter ? { option: "--where", value: page.query.filter } : [],
      ],
    ],
    requests: [{ path: path() }],
  });
}

/** @param {string} queue @param {Message} message @param {() => void} [done] */
const deadActions = (queue, message, done) => [
  button("Redrive", () => changeDead(queue, "redrive", { message: idOf(message) }, done), "small"),
  button("Drop", () => changeDead(queue, "drop", { message: idOf(message) }, done), "small destructive"),
];

/** @param {Page} page @param {string} queue @param {Message} listed */
async function openMessage(page, queue, listed) {
  const dialog = openDialog(`Message ${idOf(listed)}`, loading(), "drawer");
  const body = find(dialog, ".dialog-body");
  try {
    const [
      message,
      {
        explanations: [{ text, history }],
      },
    ] = await Promise.all([
      listed.truncated
        ? page.get(api(["queues", queue, "messages", listed.topic, listed.partition, listed.offset]))
        : listed,
      page.get(api(["queues", queue, "explain"], { message: idOf(listed) })),
    ]);
    const isDead = message.state === "dead";
    const inTopic = route(["messages"], {
      topic: message.topic,
      partition: message.partition,
      from: "offset",
      offset: message.offset,
    });
    body.replaceChildren(html`<div class="row">${isDead && deadActions(queue, message, () => dialog.close())}${linkButton("Show in the topic", inTopic, "small")}</div>
      ${isDead ? notice("critical", html`Dead letter since ${time(message.time)}: ${message.cause}`, message.error) : notice("note", prose(sentence(text)))}${drawRecord(message)}
      ${history.length > 0 && section("History", facts(history.map((event) => [time(event.time), prose(event.text)])))}`);
  } catch (error) {
    render(body, failure(error));
  }
}

/**
 * Counts the selected dead letters, asks, and then redrives or drops them.
 * @param {string} queue
 * @param {"redrive" | "drop"} action
 * @param {{message?: string, filter?: string}} selection
 * @param {() => void} [done]
 */
async function changeDead(queue, action, selection, done) {
  const counts = await send("POST", api(["queues", queue, action], { dry_run: true }), selection).catch((error) =>
    toast(sentence(error.message)),
  );
  if (!counts) return;
  const { total: selected, need_force: needForce } = counts;
  if (selected + needForce === 0) return toast("There is no such dead letter.");
  const isDrop = action === "drop";
  const verb = isDrop ? "Drop" : "Redrive";
  const options = html`${needForce > 0 && checkbox("force", `Include ${counted(needForce, "dead letter")} with three redrives already`)}
    ${
      !selection.message &&
      html`<div class="fields">${field("Messages per second", numberInput("rate", "", 1, false), "Empty for no limit.")}
      ${field("Move to a topic instead", input("to"), "Empty to deliver them again.")}</div>`
    }`;
  ask({
    title: `${verb} ${selection.message ?? counted(selected, "dead letter")}?`,
    action: verb,
    isDestructive: isDrop,
    typed: isDrop && !selection.message ? queue : undefined,
    body: html`${selection.filter && html`<p>Only dead letters that match <code>${selection.filter}</code> are affected.</p>`}
      <p>${isDrop ? "A dropped message is never delivered again. Its record remains in the topic." : "A redriven message is ready for the workers again, with no failures."}</p>${!isDrop && options}`,
    async run({ rate, to, force }) {
      const started = await send("POST", api(["queues", queue, action]), {
        ...selection,
        rate: rate ? Number(rate) : undefined,
        to_topic: to || undefined,
        force: force ? true : undefined,
        // More messages may fail while the dialog is open.
        max_messages: selected + (force ? needForce : 0) || undefined,
      });
      done?.();
      return `${isDrop ? "Dropping" : "Redriving"} ${counted(started.total, "dead letter")}.`;
    },
  });
}
