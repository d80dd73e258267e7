// Shows keys and values exactly as they are stored. JSON is never converted to numbers.

import { HIDDEN, escaped, html } from "./html.js";

/** Characters of a value in a row of a table. */
const PREVIEW_CHARS = 240;
/** Deeper JSON is not indented further, so that the result cannot grow quadratically. */
const DEPTH_MAX = 32;

/** Text as the API sends it. The encoding is "base64" if the bytes are not UTF-8. @typedef {{text: string | null, encoding?: string | null}} Stored */

/** Returns the stored bytes. @param {Stored} stored */
export function bytesOf({ text, encoding }) {
  if (encoding !== "base64") return new TextEncoder().encode(text ?? "");
  return Uint8Array.from(atob(text ?? ""), (character) => character.charCodeAt(0));
}

/** @param {string} text */
export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Returns the index after the JSON string that starts at `start`. @param {string} text @param {number} start */
function endOfString(text, start) {
  let at = start + 1;
  while (at < text.length && text[at] !== '"') at += text[at] === "\\" ? 2 : 1;
  return at + 1;
}

/** Splits JSON into tokens without white space. @param {string} text */
function tokens(text) {
  const next = /["{}[\],:]|[^\s"{}[\],:]+/g;
  const all = [];
  for (let found; (found = next.exec(text));) {
    if (found[0] === '"') next.lastIndex = endOfString(text, found.index);
    all.push(text.slice(found.index, next.lastIndex));
  }
  return all;
}

/** Indents valid JSON. Only the white space between tokens changes. @param {string} text */
export function indent(text) {
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
  const [opens, closes] = [new Set(["{", "["]), new Set(["}", "]"])];
  const pieces = tokens(text).map((token, at, all) => {
    if (opens.has(token) && !closes.has(all[at + 1])) return (depth++, token + newline());
    if (closes.has(token) && !opens.has(all[at - 1])) return (depth--, newline() + token);
    return token === "," ? token + newline() : token === ":" ? ": " : token;
  });
  return pieces.join("");
}

/** Colors JSON text. @param {string} text */
export function highlight(text) {
  return text.split(/("(?:[^"\\\n]|\\.)*":?|-?\d[\d.eE+-]*|true|false|null)/).map((piece, at) => {
    if (at % 2 === 0) return visible(piece);
    const kind = piece.endsWith(":") ? "name" : piece.startsWith('"') ? "string" : "literal";
    return html`<span class="json-${kind}">${visible(piece)}</span>`;
  });
}

/** Replaces invisible characters by marked escapes. @param {string} text */
export function visible(text) {
  return text.split(HIDDEN).map((piece, at) => (at % 2 ? html`<span class="escape">${escaped(piece)}</span>` : piece));
}

/** @param {Uint8Array} bytes */
const hexPairs = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

/** Formats lines of 16 bytes with their position and their ASCII characters. @param {Uint8Array} bytes @param {number} [position] */
export function hexDump(bytes, position = 0) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const line = bytes.subarray(at, at + 16);
    const ascii = String.fromCharCode(...line.map((byte) => (byte >= 32 && byte < 127 ? byte : 46)));
    lines.push(`${(position + at).toString(16).padStart(8, "0")}  ${hexPairs(line).padEnd(47)}  ${ascii}`);
  }
  return lines.join("\n");
}

/** Marks a fact about a value, so that it differs from a value with the same text. @param {string} text */
export const marker = (text) => html`<span class="marker">${text}</span>`;

/** Shows the start of a key or value in one line. @param {Stored} stored @param {number} [chars] */
export function preview({ text, encoding }, chars = PREVIEW_CHARS) {
  if (text == null) return marker("null");
  if (text === "") return marker("empty");
  if (encoding === "base64") {
    const bytes = bytesOf({ text: text.slice(0, chars * 4), encoding });
    const shown = bytes.subarray(0, chars / 3);
    return html`${marker("binary")} <code>${hexPairs(shown)}${shown.length < bytes.length && "…"}</code>`;
  }
  return html`<code>${visible(text.slice(0, chars))}${text.length > chars && "…"}</code>`;
}
