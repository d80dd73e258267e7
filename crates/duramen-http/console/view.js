// The parts that pages are made of, and the formats of numbers and times.

import { find, html } from "./html.js";

/** @typedef {import("./html.js").Content} Content */
/** @typedef {number | null | undefined} Figure */
/** @typedef {"good" | "warning" | "critical" | "note" | "neutral"} Tone */
/** @typedef {Record<string, string | number | boolean | null | undefined>} Parameters */

const UNKNOWN = "–";

/** Formats a whole number with all its digits. @param {Figure} value */
export const count = (value) => (value == null ? UNKNOWN : Math.round(value).toLocaleString("en-US"));

/** @param {number} value @param {string} noun */
export const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** Rounds to three digits, and appends the unit for the power of 1,000. @param {Figure} value @param {string[]} units */
function scaled(value, units) {
  if (value == null) return UNKNOWN;
  let power = 0;
  for (; value >= 999.5 && power < units.length - 1; power++) value /= 1000;
  return `${Number(value < 1 ? value.toFixed(2) : value.toPrecision(3))}${units[power]}`;
}

export const rate = (/** @type {Figure} */ value) => scaled(value, ["", "k", "M", "G"]);
export const bytes = (/** @type {Figure} */ value) => scaled(value, [" B", " kB", " MB", " GB", " TB", " PB"]);
export const bytesPerSecond = (/** @type {Figure} */ value) => (value == null ? UNKNOWN : `${bytes(value)}/s`);

/** Formats milliseconds in at most two units. @param {Figure} ms */
export function duration(ms) {
  if (ms === 0) return "0 s";
  if (ms == null || ms < 59_950) return scaled(ms, [" ms", " s"]);
  const seconds = Math.round(ms / 1000);
  const parts = [
    [seconds / 86_400, "d"],
    [(seconds / 3600) % 24, "h"],
    [(seconds / 60) % 60, "min"],
    [seconds % 60, "s"],
  ];
  const whole = parts.map(([value, unit]) => ({ value: Math.floor(Number(value)), unit }));
  const first = whole.findIndex(({ value }) => value > 0);
  return whole
    .slice(first, first + 2)
    .filter(({ value }) => value > 0)
    .map(({ value, unit }) => `${value} ${unit}`)
    .join(" ");
}

/** Formats how long ago a time was. @param {Figure} ms */
export const age = (ms) => (ms == null ? UNKNOWN : duration(Math.max(1, Math.round((Date.now() - ms) / 1000)) * 1000));

/** The time zone of all times that are shown or typed: UTC, or that of the browser. */
export const zone = {
  isLocal: localStorage.getItem("duramen.zone") === "local",
  get name() {
    return this.isLocal ? Intl.DateTimeFormat().resolvedOptions().timeZone : "UTC";
  },
  toggle() {
    this.isLocal = !this.isLocal;
    localStorage.setItem("duramen.zone", this.isLocal ? "local" : "utc");
    for (const element of document.querySelectorAll("time")) {
      element.textContent = fullTime(Number(element.dataset.ms), "precise" in element.dataset);
    }
    dispatchEvent(new Event("zonechange"));
  },
};

/** Formats a time in the selected zone. A time outside of the years 0 to 9999 remains a number. @param {number} ms @param {boolean} [isPrecise] */
export function fullTime(ms, isPrecise) {
  const shifted = new Date(ms - (zone.isLocal ? new Date(ms).getTimezoneOffset() * 60_000 : 0));
  const year = shifted.getUTCFullYear();
  return year >= 0 && year <= 9999
    ? shifted
        .toISOString()
        .replace("T", " ")
        .slice(0, isPrecise ? 23 : 19)
    : String(ms);
}

/** @param {number} ms @param {boolean} [hasSeconds] */
export const clock = (ms, hasSeconds) => fullTime(ms).slice(11, hasSeconds ? 19 : 16);

/** Shows a time that follows the switch of the time zone. @param {Figure} ms @param {boolean} [isPrecise] */
export const time = (ms, isPrecise) =>
  ms == null ? UNKNOWN : html`<time data-ms=${ms} data-precise=${isPrecise}>${fullTime(ms, isPrecise)}</time>`;

/** Joins encoded names and a query. Missing and empty parameters are left out. @param {(string | number)[]} names @param {Parameters} [parameters] */
export function address(names, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value != null && value !== "" && value !== false);
  const query = given.map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`).join("&");
  return names.map(encodeURIComponent).join("/") + (query && `?${query}`);
}

/** Returns the address of a page. @param {(string | number)[]} names @param {Parameters} [parameters] */
export const route = (names, parameters) => `#/${address(names, parameters)}`;

/** Returns a link to the page of a topic, a group or a queue. @param {string} kind @param {string} name */
export const link = (kind, name) => html`<a href=${route([kind, name])}>${name}</a>`;

/** Returns the link that a click on its row follows. @param {string} target @param {Content} text */
export const rowLink = (target, text) => html`<a data-open href=${target}>${text}</a>`;

const CIRCLE = "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13";

/** Outlines on a grid of 16 by 16. @type {Record<string, string>} */
const ICONS = {
  overview: "M1.5 8.5h3l2-5.5l3 10l2-4.5h3",
  topics: "M8 2l6 3l-6 3l-6-3zM2 8l6 3l6-3M2 11l6 3l6-3",
  messages: "M2 3.5h12v9H2zM2 4.5l6 4.5l6-4.5",
  groups:
    "M6 2.5a2.5 2.5 0 1 0 0 5a2.5 2.5 0 0 0 0-5M1.5 13.5c0-5 9-5 9 0M11 3c2 .5 2 3.5 0 4M12.5 10c1.5 .6 2 2 2 3.5",
  queues: "M2 4v8M5.5 4v8M9 8h5.5M12 5.5L14.5 8L12 10.5",
  exchanges: "M1.5 8h13M5 8c3 0 2-5 5-5h4.5M5 8c3 0 2 5 5 5h4.5",
  schemas: "M5.5 2.5C2 2.5 5.5 8 2 8c3.5 0 0 5.5 3.5 5.5M10.5 2.5C14 2.5 10.5 8 14 8c-3.5 0 0 5.5-3.5 5.5",
  transactions: "M2 5h12l-3-3M14 11H2l3 3",
  connections: "M6 1.5V5M10 1.5V5M4 5h8v2a4 4 0 0 1-8 0zM8 11v3.5",
  nodes: "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75h.1M4.5 11.25h.1",
  partitions: "M2.5 2.5h4v4h-4zM9.5 2.5h4v4h-4zM2.5 9.5h4v4h-4zM9.5 9.5h4v4h-4z",
  explain: `${CIRCLE}M6.2 6.3c.2-2.2 3.7-2 3.7 0C9.9 7.7 8 7.6 8 9M8 11.3v.1`,
  trace: "M2 3h7M4 3v10h3M4 8h3M9.5 8H14M9.5 13H14",
  users: "M8 1.5l5.5 2v4c0 4-3 6-5.5 7c-2.5-1-5.5-3-5.5-7v-4z",
  clock: `${CIRCLE}M8 4.5V8l2.5 1.5`,
  keys: "M1.5 4h13v8h-13zM4.5 6.5h.1M8 6.5h.1M11.5 6.5h.1M5 9.5h6",
  leave: "M6 2.5H2.5v11H6M6.5 8H14M11 5l3 3l-3 3",
  good: `${CIRCLE}M5.2 8.2l2 2l3.6-4`,
  warning: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.1",
  critical: `${CIRCLE}M5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4`,
  note: `${CIRCLE}M8 7.5V11M8 5v.1`,
  neutral: `${CIRCLE}M5.5 8h5`,
};

/** @param {string} name */
export const icon = (name) =>
  html`<svg class="icon" viewBox="0 0 16 16" aria-hidden="true"><path d=${ICONS[name]} /></svg>`;

/** @param {Tone} tone @param {Content} text */
export const badge = (tone, text) => html`<span class="badge ${tone}">${text}</span>`;

/** @param {Tone} tone @param {Content} title @param {Content} [text] @param {Content} [action] */
export const notice = (tone, title, text, action) =>
  html`<div class="notice ${tone}">${icon(tone)}<div><strong>${title}</strong>${text && html`<p>${text}</p>`}</div>${action}</div>`;

/** Turns a message of the API into a sentence. @param {string} text */
export const sentence = (text) =>
  text
    .replace(/^(?!duramen )[a-z]+(?=[ ,;]|$)|^(yes|no):/, (word) => word[0].toUpperCase() + word.slice(1))
    .replace(/[^.?]$/, "$&.");

const PROSE_PARTS = /(\b\d{4}-\d\d-\d\dT[\d:.]+Z|`[^`]+`|\b[0-9a-f]{8}(?:-?[0-9a-f]{4}){3}-?[0-9a-f]{12}\b)/;

/** Shows a text of the API with its times in the selected zone, its commands set off, and long ids shortened. @param {string} text */
export function prose(text) {
  return text.split(PROSE_PARTS).map((piece, at) => {
    if (at % 2 === 0) return piece;
    if (piece.startsWith("`")) return html`<code>${piece.slice(1, -1)}</code>`;
    if (!piece.endsWith("Z")) return html`<span title=${piece}>${piece.slice(0, 8)}…</span>`;
    return Number.isNaN(Date.parse(piece)) ? piece : time(Date.parse(piece));
  });
}

/** Shows an error with its hint. @param {unknown} error @param {Content} [action] */
export function failure(error, action) {
  const { message, hint } = /** @type {{message: string, hint?: string}} */ (error);
  return html`<div role="alert">${notice("critical", sentence(message), hint && sentence(hint), action)}</div>`;
}

/** @param {string} title @param {Content} [text] @param {Content} [action] */
export const empty = (title, text, action) =>
  html`<div class="card empty"><strong>${title}</strong><p>${text}</p>${action}</div>`;

export const loading = () => html`<div class="loading">Loading…</div>`;

/** @param {string} title @param {Content} content @param {Content} [aside] */
export const section = (title, content, aside) =>
  html`<section><div class="section-head"><h2>${title}</h2>${aside}</div>${content}</section>`;

/** Shows a row of figures. @param {[string, Content, (Tone | false)?][]} all */
export const stats = (all) =>
  html`<dl class="stats">${all.map(([name, value, tone]) => html`<div class=${tone}><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;

/** Shows names with their values. @param {([Content, Content] | false)[]} all */
export const facts = (all) =>
  html`<dl class="facts">${all.map((fact) => fact && html`<dt>${fact[0]}</dt><dd>${fact[1]}</dd>`)}</dl>`;

/**
 * A heading, the content of a cell, the classes of both, and the field to sort by. Phones hide the class "minor".
 * @template Row @typedef {[string, (row: Row) => Content, string?, string?]} Column
 */

/** The `sort` of the API, and how to change it. @typedef {{sort: string, change: (sort: string) => void}} Order */

/** Clicks on a heading sort by the largest value, then by the smallest, and then by name. @template Row @param {Column<Row>} column @param {Order} [order] */
function heading([name, , kind, field], order) {
  if (!order || !field)
    return html`<th scope="col" class=${kind}>${kind?.includes("actions") ? html`<span class="unseen">${name}</span>` : name}</th>`;
  const steps = [`-${field}`, field, ""];
  const at = steps.indexOf(order.sort);
  return html`<th scope="col" class=${kind} aria-sort=${["descending", "ascending"][at]}>${button(name, () => order.change(steps[(at + 1) % steps.length]))}</th>`;
}

/** @template Row @param {string} label @param {Row[]} rows @param {Column<Row>[]} columns @param {Order} [order] */
export function table(label, rows, columns, order) {
  const line = (/** @type {Row} */ row) =>
    html`<tr>${columns.map(([, cell, kind]) => html`<td class=${kind}>${cell(row)}</td>`)}</tr>`;
  return html`<div class="scroll" tabindex="0" role="group" aria-label=${label}><table aria-label=${label}>
    <thead><tr>${columns.map((column) => heading(column, order))}</tr></thead><tbody>${rows.map(line)}</tbody></table></div>`;
}

/** @param {Content} label @param {(event: MouseEvent) => unknown} act @param {string} [kind] */
export const button = (label, act, kind) => html`<button type="button" class=${kind} @click=${act}>${label}</button>`;

/** @param {Content} label @param {string} target @param {string} [kind] */
export const linkButton = (label, target, kind) => html`<a class="button ${kind}" href=${target}>${label}</a>`;

/** Confirms a change for a few seconds. @param {string} text */
export function toast(text) {
  const element = find(html`<p>${text}</p>`, "p");
  find(document, "#toasts").replaceChildren(element);
  setTimeout(() => element.remove(), 6000);
}

/** Adds up figures. The sum is unknown if all of them are. @param {Figure[]} all */
export const sum = (all) =>
  all.reduce((/** @type {number | null} */ total, one) => (one == null ? total : (total ?? 0) + one), null);
