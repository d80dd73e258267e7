// Long lists, shown 100 rows at a time, and other parts that several pages share.

import { html } from "./html.js";
import { api } from "./page.js";
import { badge, button, bytes, count, duration, empty, notice, route, table } from "./view.js";

/** @import { Address, Answer, ListRoute, Noun, RowOf } from "./types" */
/** @typedef {import("./html.js").Content} Content */

export const PAGE_ROWS = 100;
/** Lists cost more than the page of one object, so they are refreshed less often. */
const REFRESH_MS = 2000;
/** A search starts when typing pauses for this long. */
export const TYPING_MS = 200;

/** @param {string} range @param {(() => void) | false} previous @param {(() => void) | false} next */
export const footer = (range, previous, next) =>
  html`<div class="table-foot"><span class="grow">${range}</span>${
    (previous || next) &&
    html`<button type="button" class="small" disabled=${!previous} @click=${previous || null}>Previous</button>
    <button type="button" class="small" disabled=${!next} @click=${next || null}>Next</button>`
  }</div>`;

/** @param {number} first @param {number} shown @param {number} [total] */
const range = (first, shown, total) =>
  `${count(first + 1)}–${count(first + shown)}${total == null ? "" : ` of ${count(total)}`}`;

/** Shows a part of rows that are already loaded. */
export class Pager {
  first = 0;

  /** @param {() => void} redraw */
  constructor(redraw) {
    this.redraw = redraw;
  }

  /** @template Row @param {string} label @param {Row[]} rows @param {import("./view.js").Column<Row>[]} columns */
  table(label, rows, columns) {
    // The selected page may not have arrived yet, or may no longer exist.
    const first = this.first < rows.length ? this.first : Math.max(0, rows.length - PAGE_ROWS);
    const shown = rows.slice(first, first + PAGE_ROWS);
    const move = (/** @type {number} */ step) => () => {
      this.first = Math.max(0, first + step);
      this.redraw();
    };
    const [previous, next] = [first > 0 && move(-PAGE_ROWS), first + PAGE_ROWS < rows.length && move(PAGE_ROWS)];
    return html`${table(label, shown, columns)}${(previous || next) && footer(range(first, shown.length, rows.length), previous, next)}`;
  }
}

/**
 * @template {Noun} N
 * @typedef {object} List
 * @property {N} noun The field of the response that has the rows.
 * @property {import("./view.js").Column<RowOf<N>>[]} columns
 * @property {() => Content} whenEmpty
 * @property {() => Content} [whenNoMatch]
 * @property {string} [label]
 * @property {string[]} [names] The path of the request, if it is not the noun.
 * @property {import("./view.js").Parameters} [parameters]
 * @property {{label: string, parameter: string, onEnter?: boolean}} [search]
 * @property {Content} [tools] Controls beside the search field.
 * @property {number} [pauseMs]
 */

/**
 * Adds a list that the node searches and divides into pages. Returns a function for its current address.
 * @template {Noun} N
 * @param {import("./page.js").Page} page
 * @param {List<N>} list
 */
export function addList(page, list) {
  const { noun, columns, whenEmpty, label = noun, names = [noun], parameters, tools, pauseMs = REFRESH_MS } = list;
  const {
    search = { label: `Search ${noun}`, parameter: "search" },
    whenNoMatch = () => empty(`Nothing matches “${text()}”`),
  } = list;
  /** The cursor and the first row of each page that the user has passed. @type {{after: string, first: number}[]} */
  let trail = [];
  let timer = 0;
  const text = () => page.query[search.parameter] ?? "";
  /** @returns {string} */
  const path = () =>
    api(names, { ...parameters, [search.parameter]: text(), sort: page.query.sort, after: trail.at(-1)?.after });
  const turn = (/** @type {typeof trail} */ next) => {
    trail = next;
    live.refresh();
  };
  const change = (/** @type {string} */ sort) => {
    page.remember(Object.assign(page.query, { sort }));
    turn([]);
  };
  const type = (/** @type {{target: HTMLInputElement, type: string}} */ { target, type }) => {
    if (search.onEnter && target.value && type !== "change") return;
    page.query[search.parameter] = target.value.trim();
    page.remember(page.query);
    clearTimeout(timer);
    timer = setTimeout(() => turn([]), TYPING_MS);
  };
  page.add(html`<div class="row"><input type="search" class="grow" aria-label=${search.label} placeholder=${search.label} value=${text()}
    autocomplete="off" spellcheck="false" @input=${type} @change=${search.onEnter ? type : null}>${tools}</div>`);
  const live = page.live(
    () => page.get(/** @type {Address<ListRoute<Noun>>} */ (path())),
    (answer) => {
      const rows = /** @type {RowOf<N>[]} */ (Reflect.get(answer, noun));
      const total = "total" in answer ? answer.total : undefined;
      const after = answer.next;
      const first = trail.at(-1)?.first ?? 0;
      const previous = trail.length > 0 && (() => turn(trail.slice(0, -1)));
      const next = after != null && (() => turn([...trail, { after, first: first + rows.length }]));
      const nothing = () => (previous || next ? empty("This page has no rows") : text() ? whenNoMatch() : whenEmpty());
      return html`<div class="region">${missing(answer)}</div>${rows.length ? table(label, rows, columns, { sort: page.query.sort ?? "", change }) : nothing()}${
        (rows.length > 0 || previous || next) &&
        footer(rows.length ? range(first, rows.length, total) : "", previous, next)
      }`;
    },
    pauseMs,
  );
  return path;
}

/** Says that a list may be incomplete. @param {Partial<Omit<Answer<"GET", "/v1/groups">, "groups">>} answer */
function missing({ nodes_missing: nodes = [], is_complete: isComplete = true }) {
  if (nodes.length === 0 && isComplete) return null;
  const title = nodes.length ? `No answer from node ${nodes.join(", ")}` : "This list is incomplete";
  return notice(
    "warning",
    title,
    html`${isComplete ? "Some figures" : "Some rows"} may be missing. <a href="#/nodes">Show the nodes</a>`,
  );
}

/** @param {[string, string, boolean][]} all The label, the address, and whether the tab is selected. */
export const tabs = (all) =>
  html`<nav class="tabs" aria-label="Views">${all.map(([label, target, isSelected]) => html`<a href=${target} aria-current=${isSelected && "page"}>${label}</a>`)}</nav>`;

/** Returns the tabs of a topic. @param {string} topic @param {string} selected */
export function topicTabs(topic, selected) {
  const all = [
    ["Partitions", route(["topics", topic])],
    ["Messages", route(["messages"], { topic })],
    ["Groups", route(["topics", topic, "groups"])],
    ["Queues", route(["topics", topic, "queues"])],
    ["Settings", route(["topics", topic, "settings"])],
  ];
  return tabs(all.map(([label, target]) => [label, target, label === selected]));
}

/** Converts the value of a setting in milliseconds or bytes to a larger unit. @param {string} name @param {string} value */
function readable(name, value) {
  if (!/^\d{4,15}$/.test(value)) return null;
  return name.endsWith(".ms") ? duration(Number(value)) : name.endsWith(".bytes") ? bytes(Number(value)) : null;
}

/** Shows the settings of a topic or a queue. @param {import("./types").Setting[]} settings @param {(setting: import("./types").Setting) => void} [edit] */
export const settingsTable = (settings, edit) =>
  table("Settings", settings, [
    ["Setting", ({ name }) => html`<code>${name}</code>`],
    [
      "Value",
      ({ name, value, explicit }) =>
        html`<code>${value}</code> <small>${readable(name, value)}</small> ${explicit && badge("note", "changed")}`,
    ],
    ["Meaning", ({ documentation }) => html`<span class="muted">${documentation}</span>`, "wrap minor"],
    ["Actions", (setting) => edit && button("Edit", () => edit(setting), "small"), "actions"],
  ]);

/** Shows the replicas of a partition by their nodes. @param {{node: number, in_sync: boolean | null}[]} replicas */
export const replicaChips = (replicas) =>
  html`<span class="chips">${replicas.map(({ node, in_sync: isInSync }) => (isInSync ? badge("neutral", node) : badge("warning", `${node} out`)))}</span>`;

/** Suggests the names of topics or groups in the fields with `list=KIND`, as the user types. @param {import("./page.js").Page} page @param {"topics" | "groups"} kind */
export function suggestNames(page, kind) {
  const list = page.root.appendChild(Object.assign(document.createElement("datalist"), { id: kind }));
  let timer = 0;
  const load = async (/** @type {string} */ search) => {
    // The field works without suggestions, so a failure is not shown.
    const answer = await page.get(api([kind], { search, limit: 20 })).catch(() => ({ topics: [] }));
    const names = "topics" in answer ? answer.topics.map(({ name }) => name) : answer.groups.map(({ group }) => group);
    list.replaceChildren(...names.map((name) => new Option("", name)));
  };
  page.root.addEventListener("input", ({ target }) => {
    if (!(target instanceof HTMLInputElement) || target.list !== list) return;
    clearTimeout(timer);
    timer = setTimeout(() => load(target.value), TYPING_MS);
  });
  load("");
}
