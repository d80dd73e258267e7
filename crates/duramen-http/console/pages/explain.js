// Explains why a group has not received a record.

import { field, formIn, input, numberInput, select, showChosenParts, snippet, submits } from "../dialog.js";
import { find, html, render } from "../html.js";
import { suggestNames } from "../list.js";
import { api, respond } from "../page.js";
import { timeField, zoned } from "../time.js";
import { empty, failure, icon, linkButton, loading, notice, prose, route, section, sentence } from "../view.js";

/** @type {Record<string, import("../view.js").Tone>} */
const TONES = { ok: "good", problem: "critical", unknown: "warning", skipped: "neutral" };
/** @type {Record<string, string>} */
const RESULTS = { ok: "No problem", problem: "Problem", unknown: "Unknown", skipped: "Skipped" };
/** The answers that describe no fault. */
const HARMLESS = ["passed", "at-end", "reading"];

/** @param {import("../page.js").Page} page */
export function show(page) {
  let { query } = page;
  let round = 0;
  const question = () => {
    const { topic, group, key, offset, time, partition } = query;
    return { topic, group, key, offset, time: time && zoned(time), partition, readable: Boolean(key) };
  };
  const explain = async () => {
    const started = ++round;
    render(answer, loading());
    const content = await respond({ path: api(["explain"], question()) }, page.signal)
      .then((it) => it.json())
      .then((it) => draw(it, query.group))
      .catch(failure);
    if (started === round) render(answer, content);
  };
  const submit = submits((fields) => {
    page.remember((query = fields));
    explain();
  });
  page.head("Explain");
  page.equivalent = () => {
    const { topic = "TOPIC", group = "GROUP", readable, ...rest } = question();
    const options = Object.entries(rest).flatMap(([name, value]) => (value ? { option: `--${name}`, value } : []));
    return {
      commands: [["explain", { operand: topic }, { option: "--group", value: group }, options]],
      note: readable ? "The command does not decode keys that have a schema. The request below does." : undefined,
      requests: [{ path: api(["explain"], { topic, group, ...rest, readable }) }],
    };
  };
  page.add(html`<form class="card fields" @submit=${submit}>
    ${field("Topic", input("topic", query.topic, { required: true, list: "topics" }))}
    ${field("Group", input("group", query.group, { required: true, list: "groups" }))}
    ${field(
      "Record",
      select(
        "by",
        [
          ["", "Oldest unread"],
          ["key", "With a key"],
          ["offset", "At an offset"],
          ["time", "At a time"],
        ],
        query.by,
      ),
    )}
    <fieldset data-when="by=key">${field("Key", input("key", query.key, { required: true }))}</fieldset>
    <fieldset data-when="by=offset">${field("Partition", numberInput("partition", query.partition ?? 0))}${field("Offset", numberInput("offset", query.offset ?? ""))}</fieldset>
    <fieldset data-when="by=time">${timeField("Time", "time", query.time ?? "15m")}</fieldset>
    <div class="row"><button class="primary">Explain</button></div></form>`);
  showChosenParts(formIn(page.root));
  const answer = page.region();
  suggestNames(page, "topics");
  suggestNames(page, "groups");
  if (query.topic && query.group) return explain();
  if (query.topic) find(page.root, "[name=group]").focus();
  render(
    answer,
    empty(
      "Why has a consumer not received a record?",
      html`Name the topic and the consumer's group. The cluster follows the record from the log to the member that should read it.
    For a queue, open the message in <a href="#/queues">its queue</a>.`,
    ),
  );
}

/** @param {import("../types").Explanation} explanation @param {string} group */
function draw({ reason, answer, advice, command, record, checks }, group) {
  const open =
    record &&
    route(["messages"], {
      topic: record.topic,
      partition: record.partition,
      from: "offset",
      offset: record.offset,
      open: true,
    });
  const links = [
    open &&
      !["deleted", "compacted", "aborted", "open-transaction", "not-stored", "not-stored-or-deleted"].includes(
        reason,
      ) &&
      linkButton("Show the record", open, "small"),
    !reason.startsWith("unknown-") && linkButton("Show the group", route(["groups", group]), "small"),
  ];
  const step = (
    /** @type {typeof checks[0]} */ { question, result, evidence },
  ) => html`<li class=${TONES[result]}>${icon(TONES[result])}
    <div><strong>${question}<span class="unseen"> ${RESULTS[result]}.</span></strong><p class="muted">${evidence ? prose(sentence(evidence)) : "Not checked."}</p></div></li>`;
  return html`<div class="verdict" role="status">${notice(HARMLESS.includes(reason) ? "good" : "warning", prose(answer), advice && prose(sentence(advice)))}</div>
    ${command && snippet(command)}${section("Evidence", html`<ol class="card findings">${checks.map(step)}</ol>`, links)}`;
}
