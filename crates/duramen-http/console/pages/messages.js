// Reads, searches and follows the records of a topic.

import {
  field,
  fieldsOf,
  formIn,
  input,
  numberInput,
  openDialog,
  select,
  showChosenParts,
  submits,
} from "../dialog.js";
import { exportRecords } from "../export.js";
import { find, html, render } from "../html.js";
import { PAGE_ROWS, Pager, addList, topicTabs } from "../list.js";
import { api, hasCode } from "../page.js";
import { RECORDS_MAX, Reader, TAIL_RECORDS } from "../reader.js";
import { timeField, zoned } from "../time.js";
import { preview } from "../value.js";
import {
  badge,
  button,
  bytes,
  count,
  counted,
  empty,
  failure,
  linkButton,
  loading,
  notice,
  route,
  rowLink,
  sentence,
  time,
  toast,
} from "../view.js";
import { drawRecord, keyOf, produceAgain, produceNew, valuePreview } from "./record.js";
import { noSuchTopic } from "./topics.js";

/** @typedef {import("../page.js").Page} Page */
/** @typedef {import("../dialog.js").Fields} Fields */
/** @typedef {import("../types").LogRecord} LogRecord */

/** A node reads at most this many partitions in one request. */
const PARTITIONS_MAX = 256;
/** @type {[string, string][]} */
const STARTS = [
  ["last", "Newest records"],
  ["first", "First record"],
  ["offset", "An offset"],
  ["time", "A time"],
];
const FILTERS = [
  "card declined",
  "value.amount >= 100",
  'value contains "timeout"',
  "value.place icontains alaska",
  "value.user.id == 42",
  "header.type in (order, refund)",
  "key starts_with eu- && !(header.test exists)",
];

/** @param {Page} page */
export async function show(page) {
  const { topic, partition, offset, open } = page.query;
  if (!topic) return chooseTopic(page);
  page.head(topic, {
    parent: ["Messages", "#/messages"],
    actions: button("Produce a record", () => produceNew(topic)),
  });
  page.add(topicTabs(topic, "Messages"));
  const { partitions } = await page.getFirst(api(["topics", topic]));
  new Browser(page, topic, partitions.length).read();
  if (open) openRecord(page, { topic, partition: Number(partition), offset: Number(offset) });
}

/** @param {Page} page */
function chooseTopic(page) {
  page.head("Messages");
  page.add(html`<p class="muted">Choose a topic to read, search or follow its records.</p>`);
  const path = addList(page, {
    noun: "topics",
    whenNoMatch: noSuchTopic,
    whenEmpty: () => empty("There are no topics yet", null, linkButton("Go to the topics", "#/topics")),
    columns: [
      ["Topic", ({ name }) => rowLink(route(["messages"], { topic: name }), name)],
      ["Records", ({ records }) => count(records), "number"],
    ],
  });
  page.equivalent = () => ({ commands: [["topic", "list"]], requests: [{ path: path() }] });
}

/** The form and the records of one topic. */
class Browser {
  /** @type {Reader | null} */
  reader = null;
  pager = new Pager(() => this.draw());
  isDrawPending = false;
  isSuspended = false;

  /** @param {Page} page @param {string} topic @param {number} partitions */
  constructor(page, topic, partitions) {
    this.page = page;
    this.topic = topic;
    this.isTail = Boolean(page.query.follow);
    page.add(this.drawForm(page.query, partitions));
    this.form = formIn(page.root);
    this.fields = fieldsOf(this.form);
    showChosenParts(this.form);
    if (!page.query.from) searchEverythingByDefault(this.form);
    this.status = page.region();
    this.results = page.region();
    page.equivalent = () => equivalent(topic, this.fields, this.isTail);
    const { signal } = page;
    signal.addEventListener("abort", () => this.reader?.pause());
    addEventListener("produced", () => !this.isTail && this.fields.from === "last" && this.read(), { signal });
    document.addEventListener("visibilitychange", () => this.followVisibility(), { signal });
  }

  /** Closes a tail while its tab is hidden, because a browser opens only six connections to a node. */
  followVisibility() {
    const wasSuspended = this.isSuspended;
    this.isSuspended = document.hidden && this.isTail && this.reader?.state === "reading";
    if (this.isSuspended) this.reader?.pause();
    else if (wasSuspended) this.reader?.resume();
  }

  /** @param {Fields} query @param {number} partitions */
  drawForm(query, partitions) {
    const run = (/** @type {boolean} */ isTail) => {
      this.isTail = isTail;
      if (this.form.reportValidity()) this.read();
    };
    const first = partitions > PARTITIONS_MAX ? `0-${PARTITIONS_MAX - 1}` : "";
    const last = query.last ?? Math.max(1, Math.floor(PAGE_ROWS / (query.partition ? 1 : partitions)));
    return html`<form class="card stack" @submit=${submits(() => run(false))}>
      <div class="fields">
        ${field("Key, of any age", input("key", query.key, { placeholder: "Any" }))}
        ${field("Filter", input("filter", query.filter, { placeholder: "Words, or value.amount > 100" }))}
        ${field("Start at", select("from", STARTS, query.from ?? (query.key || query.filter ? "first" : "last")))}
        <fieldset data-when="from=last">${field("Per partition", numberInput("last", last))}</fieldset>
        <fieldset data-when="from=offset">${field("Offset", numberInput("offset", query.offset ?? 0))}</fieldset>
        <fieldset data-when="from=time">${timeField("Time", "time", query.time ?? "15m")}</fieldset>
        ${timeField("Until", "until", query.until ?? "", "The end")}
        ${field("Partitions", input("partition", query.partition ?? first, { placeholder: partitions > 1 ? `All (0-${partitions - 1})` : "All" }), first && `${PARTITIONS_MAX} of ${count(partitions)} at a time.`)}
      </div>
      <div class="row"><button class="primary">Search</button>${button("Follow", () => run(true))}${button("Export", () => this.export())}</div>
      <details><summary>Examples of filters</summary>${FILTERS.map((filter) => html`<p><code>${filter}</code></p>`)}</details></form>`;
  }

  /** Starts a search or a tail with the values of the form. */
  read() {
    this.reader?.pause();
    this.fields = fieldsOf(this.form);
    const { from, ...rest } = this.fields;
    const isDefault = from === "last" && !rest.key && !rest.filter;
    this.page.remember({ topic: this.topic, from: !isDefault && from, ...rest, follow: this.isTail });
    const { start, parameters } = request(this.fields, this.isTail);
    this.reader = new Reader(this.topic, start, parameters, () => this.drawSoon());
    this.pager.first = 0;
    this.reader.resume();
    this.followVisibility();
    this.draw();
  }

  /** Saves the records that are listed, on all pages. */
  export() {
    const { records = [], remaining } = this.reader ?? {};
    if (records.length === 0) return toast("There are no records to export.");
    exportRecords(this.page, records).then(
      () =>
        toast(
          `Exported ${counted(records.length, "listed record")}.${remaining ? " Continue reading to get more." : ""}`,
        ),
      (error) => toast(sentence(error.message)),
    );
  }

  /** Draws once per frame, however many updates arrive. */
  drawSoon() {
    if (this.isDrawPending) return;
    this.isDrawPending = true;
    requestAnimationFrame(() => {
      this.isDrawPending = false;
      this.draw();
    });
  }

  draw() {
    const { reader } = this;
    if (!reader) return;
    const isNewestFirst = this.isTail || this.fields.from === "last";
    const records = isNewestFirst ? [...reader.records].reverse() : reader.records;
    const opener = (/** @type {LogRecord} */ record) =>
      html`<button data-open aria-label="Open offset ${String(record.offset)}" @click=${() => openRecord(this.page, record)}>${record.offset}</button>`;
    this.status.dataset.state = reader.state;
    const held =
      reader.heldBack > 0 &&
      notice(
        "warning",
        `An open transaction holds back ${counted(reader.heldBack, "more offset")}`,
        "They cannot be read or searched until it ends.",
        linkButton("Show transactions", "#/transactions", "small"),
      );
    const partitions = reader.unavailable.join(", ");
    const unavailable =
      reader.unavailable.length > 0 &&
      notice(
        "warning",
        reader.unavailable.length === 1
          ? `Partition ${partitions} is unavailable`
          : `Partitions ${partitions} are unavailable`,
        "New records appear when a leader answers again.",
      );
    render(this.status, [this.drawStatus(reader, isNewestFirst), held, unavailable]);
    render(
      this.results,
      records.length === 0
        ? this.drawNothing(reader)
        : this.pager.table("Records", records, [
            ["Timestamp", ({ timestamp }) => time(timestamp, true), "minor"],
            ["Partition", ({ partition }) => partition, "number minor"],
            ["Offset", opener, "number"],
            ["Key", (record) => preview(keyOf(record), 64), "clip"],
            ["Value", valuePreview, "fill"],
            ["Size", (record) => bytes(record.value_bytes), "number minor"],
          ]),
    );
  }

  /** Says how far the node has read. A search that stopped early never looks complete. @param {Reader} reader @param {boolean} isNewestFirst */
  drawStatus(reader, isNewestFirst) {
    const {
      state,
      remaining,
      totals: { examined, matched, skipped },
    } = reader;
    const isSearch = Boolean(this.fields.key || this.fields.filter || this.fields.until);
    const found = isSearch
      ? `${count(matched)} of ${counted(examined, "examined record")} ${matched === 1 ? "matches" : "match"}`
      : counted(matched, "record");
    const resume = (/** @type {string} */ label) =>
      button(
        label,
        () => {
          // The new records of a full page start the next page.
          if (state === "limit" && !isNewestFirst)
            this.pager.first = Math.min(reader.records.length, RECORDS_MAX - PAGE_ROWS);
          reader.resume();
        },
        "small",
      );
    const line = (/** @type {import("../html.js").Content[]} */ ...parts) =>
      html`<div class="table-foot">${parts}</div>`;
    if (state === "error")
      return failure(
        reader.error,
        !hasCode(reader.error, "INVALID_REQUEST") && resume(examined > 0 ? "Continue" : "Try again"),
      );
    if (this.isTail) {
      const text = html`<span class="grow">${found}${matched > TAIL_RECORDS ? `; the newest ${TAIL_RECORDS} are shown` : ", newest first"}.${skipped > 0 && ` ${count(skipped)} were left out to keep up.`}</span>`;
      return state === "reading"
        ? line(
            badge("good", "following"),
            text,
            button("Pause", () => reader.pause(), "small"),
          )
        : line(badge("neutral", "paused"), text, resume("Resume"));
    }
    if (state === "reading")
      return line(
        badge("note", "reading"),
        html`<span class="grow">${found}.${remaining != null && ` ${count(remaining)} remain.`}</span>`,
        button("Stop", () => reader.pause(), "small"),
      );
    if (state === "end" || remaining === 0) {
      const scope =
        this.fields.from === "last" && examined >= Number(this.fields.last)
          ? ` Only the newest ${count(Number(this.fields.last))} of each partition were read.`
          : reader.heldBack === 0 && " The end was reached.";
      return line(html`<span role="status">${found}${isNewestFirst && ", newest first"}.${scope}</span>`);
    }
    const rest =
      remaining == null
        ? "More records may follow."
        : `${count(remaining)} more were not ${isSearch ? "examined" : "read"} yet.`;
    if (state === "limit" && !isSearch)
      return line(html`<span class="grow" role="status">${found}. ${rest}</span>`, resume("Continue"));
    return html`<div role="status">${notice(state === "limit" ? "note" : "warning", "The search stopped before the end", `${found}. ${rest}`, resume("Continue"))}</div>`;
  }

  /** @param {Reader} reader */
  drawNothing({ state, remaining }) {
    const { key, filter, until, from } = this.fields;
    if (state === "reading") return this.isTail ? empty("Waiting for new records") : loading();
    if (this.isTail || state === "error" || (state !== "end" && remaining !== 0)) return null;
    const fromFirst =
      from !== "first" &&
      linkButton("Start at the first record", route(["messages"], { topic: this.topic, key, filter, from: "first" }));
    const partial = { topic: this.topic, filter: `key contains "${key}"`, from: "first" };
    const inKeys =
      key &&
      !filter &&
      !/["\\]/.test(key) &&
      linkButton("Search for keys that contain it", route(["messages"], partial));
    if (key || filter || until)
      return empty(
        "No record matches",
        key
          ? "The key must match exactly."
          : /\bcontains\b/.test(filter) && "To ignore case, use icontains instead of contains.",
        html`<div class="row">${fromFirst}${inKeys}</div>`,
      );
    const isEmpty = from === "first" || (from === "last" && this.fields.last !== "0");
    return isEmpty
      ? empty(
          "There are no records",
          null,
          button("Produce the first record", () => produceNew(this.topic)),
        )
      : empty("There are no records after this start", null, fromFirst);
  }
}

/** Moves the start to the first record when a search is typed, unless the user has chosen a start. @param {HTMLFormElement} form */
function searchEverythingByDefault(form) {
  const from = /** @type {HTMLSelectElement} */ (find(form, "[name=from]"));
  const chosen = new AbortController();
  from.addEventListener("change", () => chosen.abort());
  for (const name of ["key", "filter", "until"]) {
    find(form, `[name=${name}]`).addEventListener(
      "input",
      () => {
        const { key, filter, until } = fieldsOf(form);
        from.value = key || filter || until ? "first" : "last";
      },
      { signal: chosen.signal },
    );
  }
}

/** Converts the form to parameters of the API. @param {Fields} fields @param {boolean} isTail */
function request({ from, last, offset, time, until, partition, key, filter }, isTail) {
  const limit = !isTail && from === "last" && RECORDS_MAX;
  return {
    start: { last, offset, since: zoned(time) },
    parameters: {
      partition: partition.replaceAll(" ", ""),
      key,
      filter,
      until: zoned(until),
      readable: Boolean(key || filter),
      limit,
      follow: isTail,
    },
  };
}

/** @param {string} topic @param {Fields} fields @param {boolean} isTail @returns {import("../page.js").Equivalent} */
function equivalent(topic, fields, isTail) {
  const { start, parameters } = request(fields, isTail);
  const options = Object.entries({ ...start, until: !isTail && parameters.until }).flatMap(([name, value]) =>
    value ? [`--${name}`, value] : [],
  );
  const partitions = parameters.partition
    .split(",")
    .filter(Boolean)
    .flatMap((range) => {
      const [first, last = first] = range.split("-").map(Number);
      return Array.from({ length: Math.min(PARTITIONS_MAX, last - first + 1) }, (_, index) => [
        "--partition",
        first + index,
      ]).flat();
    });
  return {
    commands: [["consume", { operand: topic }, options, partitions, isTail && "--follow", "--json"]],
    note:
      fields.key || fields.filter
        ? "The command does not filter. Use the request below to search on the node."
        : undefined,
    requests: [{ path: api(["topics", topic, "records"], { ...start, ...parameters }) }],
  };
}

/** Opens a record, and loads the rest of it if the list has only a part. @param {Page} page @param {import("../types").Place | LogRecord} listed */
async function openRecord(page, listed) {
  const { topic, partition, offset } = listed;
  const path = api(["topics", topic, "partitions", partition, "records", offset]);
  const body = find(openDialog(`${topic}/${partition}, offset ${offset}`, loading(), "drawer"), ".dialog-body");
  try {
    /** @type {LogRecord} */
    const record = "truncated" in listed && !listed.truncated ? listed : await page.get(path);
    body.replaceChildren(html`<div class="row">${button("Produce again", () => produceAgain(record), "small")}
      ${linkButton("Has a group received it?", route(["explain"], { topic, by: "offset", partition, offset }), "small")}</div>${drawRecord(record, `${path}/value`)}`);
  } catch (error) {
    render(body, failure(error));
  }
}
