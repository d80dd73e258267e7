// Shows one record in full, and produces records.

import { ask, copyButton, field, input, parsePairs, select } from "../dialog.js";
import { find, html, render } from "../html.js";
import { footer } from "../list.js";
import { api, send } from "../page.js";
import { bytesOf, hexDump, highlight, indent, isJson, marker, preview, visible } from "../value.js";
import { count, counted, facts, route, section, time } from "../view.js";

/** @typedef {import("../types").LogRecord} LogRecord */
/** @typedef {NonNullable<LogRecord["decoded"]>} Decoded */

/** A value is shown in parts of this many characters or bytes, so that a large one cannot freeze the page. */
const PART_LENGTH = 32_768;
/** Limits the characters of a key or a header, and the number of headers, for the same reason. */
const FIELD_CHARS = 4096;
const HEADERS_MAX = 200;

/** @param {Decoded} decoded */
const textOf = ({ readable, text }) => readable ?? text;

/** @param {Decoded} decoded */
const schemaLink = ({ format, schema_id: id }) => html`<a href=${route(["schemas"], { id })}>${format}, id ${id}</a>`;

/** Returns the key as a search sees it: decoded, and a string without quotes. @param {LogRecord} record */
export function keyOf({ key, key_encoding: encoding, decoded_key: decoded }) {
  if (!decoded) return { text: key, encoding };
  const text = textOf(decoded);
  return { text: text.startsWith('"') && isJson(text) ? String(JSON.parse(text)) : text };
}

/** Shows the start of a value, decoded if it has a schema. @param {LogRecord} record */
export const valuePreview = ({ decoded, value, value_encoding: encoding }) =>
  decoded
    ? html`${marker(decoded.format.toLowerCase())} ${preview({ text: textOf(decoded) })}`
    : preview({ text: value, encoding });

/** Shows the place, key, headers and value of a record. @param {LogRecord} record @param {string} [download] The address of the raw value. */
export function drawRecord(record, download) {
  const { headers, amqp_properties: properties } = record;
  const rows = headers
    .slice(0, HEADERS_MAX)
    .map((header) => (header[0] === "amqp-properties" && properties ? [header[0], properties] : header))
    .map(
      ([name, text, encoding]) =>
        /** @type {[Node, Node]} */ ([preview({ text: name }), preview({ text, encoding }, FIELD_CHARS)]),
    );
  const conversation = headers.findLast(([name, , encoding]) => name === "duramen-conversation" && !encoding)?.[1];
  return html`${facts([
    ["Key", html`<span class="key">${preview(keyOf(record), FIELD_CHARS)}</span>`],
    ["Timestamp", time(record.timestamp, true)],
    record.value_bytes != null && ["Size of the value", counted(record.value_bytes, "byte")],
    conversation
      ? ["Conversation", html`<a href=${route(["trace"], { id: conversation })}>Trace its conversation</a>`]
      : false,
    record.decoded ? ["Schema", schemaLink(record.decoded)] : false,
    record.decoded_key ? ["Schema of the key", schemaLink(record.decoded_key)] : false,
  ])}${headers.length > 0 && section("Headers", [facts(rows), headers.length > HEADERS_MAX && html`<p class="muted">${count(headers.length - HEADERS_MAX)} more are not shown.</p>`])}
  ${valueViewer(record, download)}`;
}

/** Returns a part of a text, without splitting a character of two code units. @param {string} text @param {number} start */
function partOf(text, start) {
  const boundary = (/** @type {number} */ at) => (/[\udc00-\udfff]/.test(text[at] ?? "") ? at + 1 : at);
  return text.slice(boundary(start), boundary(start + PART_LENGTH));
}

/** @param {LogRecord} record @param {string} [download] */
function valueViewer({ topic, partition, offset, value, value_encoding: encoding, decoded }, download) {
  if (!value) return section("Value", html`<p class="value">${preview({ text: value })}</p>`);
  /** The possible views, the most readable one first. @type {Map<string, () => string | Uint8Array>} */
  const views = new Map();
  if (decoded) views.set("Decoded", () => indent(textOf(decoded)));
  if (!encoding && isJson(value)) views.set("JSON", () => indent(value));
  if (!encoding) views.set("Text", () => value);
  views.set("Hex", () => bytesOf({ text: value, encoding }));
  const root = find(html`<div class="region"></div>`, "div");
  /** @param {string} view @param {number} start */
  const draw = (view, start, content = views.get(view)?.() ?? "") => {
    const isText = typeof content === "string";
    const shown = !isText
      ? hexDump(content.subarray(start, start + PART_LENGTH), start)
      : (view === "Text" ? visible : highlight)(partOf(content, start));
    const end = Math.min(content.length, start + PART_LENGTH);
    const choice = (/** @type {string} */ name) =>
      html`<button class="small" aria-pressed=${String(name === view)} @click=${() => draw(name, 0)}>${name}</button>`;
    const parts =
      content.length > PART_LENGTH &&
      footer(
        `${isText ? "Characters" : "Bytes"} ${count(start + 1)}–${count(end)} of ${count(content.length)}`,
        start > 0 && (() => draw(view, start - PART_LENGTH, content)),
        end < content.length && (() => draw(view, end, content)),
      );
    render(
      root,
      section(
        "Value",
        html`${parts}<pre class="value ${!isText && "hex"}" tabindex="0">${shown}</pre>`,
        html`
      <div class="switch" role="group" aria-label="View">${[...views.keys()].map(choice)}</div>
      ${copyButton(() => (view === "Decoded" ? String(content) : value), encoding && view !== "Decoded" ? "Copy base64" : "Copy")}
      ${download && html`<a class="button small" href=${download} download=${`${topic}-${partition}-${offset}`}>Download</a>`}`,
      ),
    );
  };
  draw([...views.keys()][0], 0);
  return root;
}

/** @param {string} topic @param {import("../types").NewRecord} record */
async function produce(topic, record) {
  const [{ partition, offset }] = (await send("POST", api(["topics", topic, "produce"]), { records: [record] }))
    .records;
  dispatchEvent(new Event("produced"));
  return `Stored at ${topic}/${partition}, offset ${offset}.`;
}

/** @param {string} topic */
export function produceNew(topic) {
  ask({
    title: `Produce a record to ${topic}`,
    action: "Produce",
    body: html`<div class="fields">
        ${field("Key", input("key", "", { placeholder: "null" }))}
        ${field("Partition", html`<input type="number" name="partition" min="0" placeholder="By key">`)}
        ${field(
          "The value is",
          select("format", [
            ["text", "Text"],
            ["base64", "Base64"],
            ["null", "Null"],
          ]),
        )}
      </div>
      ${field("Value", html`<textarea name="value" rows="7" spellcheck="false"></textarea>`)}
      ${field("Headers (optional)", html`<textarea name="headers" rows="2" spellcheck="false"></textarea>`, "One NAME=VALUE per line.")}`,
    run: async ({ key, partition, format, value, headers }) =>
      produce(topic, {
        key: key || null,
        value: format === "null" ? null : format === "base64" ? value.replace(/\s/g, "") : value,
        value_encoding: format === "base64" ? format : undefined,
        headers: parsePairs(headers),
        partition: partition ? Number(partition) : undefined,
      }),
  });
}

/** Produces the same bytes again. @param {LogRecord} record */
export function produceAgain({ topic, partition, key, key_encoding, value, value_encoding, headers }) {
  ask({
    title: "Produce this record again?",
    action: "Produce",
    body: html`<p>The copy has the same key, headers and value, and a new timestamp. Every consumer of the topic receives it.</p>
      ${field("Topic", input("to", topic, { required: true }))}`,
    run: ({ to }) =>
      produce(to, {
        key,
        key_encoding,
        value,
        value_encoding,
        headers,
        partition: to === topic ? partition : undefined,
      }),
  });
}
