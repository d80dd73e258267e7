// Follows a conversation through all topics and queues.

import { field, input, submits } from "../dialog.js";
import { html, render } from "../html.js";
import { ApiError, api, respond } from "../page.js";
import { jsonLines } from "../reader.js";
import { zoned } from "../time.js";
import { visible } from "../value.js";
import { badge, bytes, counted, empty, failure, link, notice, prose, route, section, sentence, time } from "../view.js";

/** @import { Trace, TraceLine, TraceProgress, TracedMessage } from "../types" */

/** @type {Record<string, import("../view.js").Tone>} */
const TONES = { ended: "neutral", open: "warning", dead: "critical", unknown: "note" };
/** A long chain of messages must leave room for their text. */
const INDENTS_MAX = 16;
/** The longest search that a node allows. */
const SECONDS = 60;

/** @param {import("../page.js").Page} page */
export function show(page) {
  let { query } = page;
  let request = new AbortController();
  const question = () => {
    const { id = "ID", topics, since, until } = query;
    return { id: id.trim(), topics, since: since && zoned(since), until: until && zoned(until) };
  };
  const path = () => api(["trace"], { ...question(), seconds: SECONDS });
  const search = async () => {
    request.abort();
    request = new AbortController();
    const signal = AbortSignal.any([page.signal, request.signal]);
    render(answer, searching());
    const content = await read(path(), signal, (progress) => render(answer, searching(progress))).then(draw, failure);
    if (!signal.aborted) render(answer, content);
  };
  const submit = submits((fields) => {
    query = fields;
    page.remember(query);
    search();
  });
  page.head("Trace");
  page.equivalent = () => {
    const { id, topics, since, until } = question();
    const names = (topics ?? "").split(",").map((name) => ["--topic", name.trim()]);
    const options = [...names, ["--since", since], ["--until", until]];
    const given = options.flatMap(([option, value]) => (option && value ? { option, value } : []));
    return { commands: [["trace", { operand: id }, given]], requests: [{ path: path() }] };
  };
  page.add(html`<form class="card fields" @submit=${submit}>
    ${field("Id", input("id", query.id, { required: true, placeholder: "Conversation or key" }))}
    ${field("Topics", input("topics", query.topics, { placeholder: "All" }))}
    ${field("Since", input("since", query.since, { placeholder: "Such as 2d" }))}
    ${field("Until", input("until", query.until, { placeholder: "Now" }))}
    <div class="row"><button class="primary">Trace</button></div></form>`);
  const answer = page.region();
  if (query.id) return search();
  render(
    answer,
    empty(
      "Where has an order got stuck?",
      "Enter a conversation, a key or the id of a W3C trace. The cluster finds its messages, and asks each queue what has become of them.",
    ),
  );
}

/** @param {string} path @param {AbortSignal} signal @param {(progress: TraceProgress) => void} report */
async function read(path, signal, report) {
  for await (const lines of /** @type {AsyncGenerator<TraceLine[]>} */ (jsonLines(await respond({ path }, signal)))) {
    for (const line of lines) {
      if ("trace" in line) return line.trace;
      if ("error" in line) throw new ApiError(line.error);
      if (!signal.aborted) report(line.progress);
    }
  }
  throw new Error("the connection to the node was lost");
}

/** @param {TraceProgress} progress */
const searched = ({ records, topics, bytes: size }) =>
  `${counted(records, "record")} of ${counted(topics, "topic")} (${bytes(size)})`;

/** @param {TraceProgress} [progress] */
const searching = (progress) =>
  html`<div class="loading">${progress ? `Found ${counted(progress.found, "message")} in ${searched(progress)}…` : "Searching…"}</div>`;

/** @param {Trace} trace */
function draw({ summary, messages, gaps, searched: totals }) {
  const states = new Set(messages.flatMap((message) => message.queues.map((fate) => fate.state)));
  const worst = /** @type {const} */ (["dead", "open", "unknown"]).find((state) => states.has(state));
  const incomplete = gaps.map((gap) => html`${prose(sentence(gap))}<br>`);
  return html`<div class="verdict" role="status">${notice(TONES[worst ?? "ended"], sentence(summary), `Searched ${searched(totals)}.`)}</div>
    ${gaps.length > 0 && notice("warning", "This trace is incomplete.", incomplete)}
    ${messages.length > 0 && section("Messages", html`<ol class="card findings tree">${messages.map(drawMessage)}</ol>`)}`;
}

/** @param {TracedMessage} message */
function drawMessage({ topic, partition, offset, timestamp, type, conversation, cause, depth, queues }) {
  const record = route(["messages"], { topic, partition, from: "offset", offset, open: true });
  const indents = Array.from({ length: Math.min(depth, INDENTS_MAX) }, () => html`<span class="indent"></span>`);
  const origin = cause && html`<span class=${depth > 0 ? "unseen" : "muted"}>caused by ${visible(cause)}</span>`;
  const whole =
    depth === 0 &&
    conversation &&
    html`<a href=${route(["trace"], { id: conversation })}>conversation ${visible(conversation)}</a>`;
  const fates = queues.map(
    ({ queue, state, reason, text, time: at }) =>
      html`<p>${link("queues", queue)} ${badge(TONES[state], reason)} ${state === "ended" && at != null && reason !== "elapsed" ? time(at, true) : prose(sentence(text))}</p>`,
  );
  return html`<li aria-level=${depth + 1}>${indents}<div>
    <p><a href=${record}>${topic}/${partition}/${offset}</a> ${type && html`<strong>${visible(type)}</strong>`} <span class="muted">${time(timestamp, true)}</span> ${origin} ${whole}</p>
    ${fates}</div></li>`;
}
