// The subjects of the schema registry, their versions, and the differences between them.

import { copyButton, field, fieldsOf, select, snippet } from "../dialog.js";
import { diff } from "../diff.js";
import { html } from "../html.js";
import { addList } from "../list.js";
import { api } from "../page.js";
import { indent, isJson } from "../value.js";
import { badge, count, empty, facts, route, rowLink, section, stats } from "../view.js";

/** @typedef {import("../page.js").Page} Page */
/** @typedef {import("../types").Schema} Schema */

/** More lines would freeze the page. */
const LINES_MAX = 20_000;

/** @param {Page} page @param {string} [subject] */
export function show(page, subject) {
  if (subject || page.query.id) return showVersion(page, subject);
  page.head("Schemas");
  const path = addList(page, {
    noun: "schemas",
    whenEmpty: () =>
      empty(
        "There are no schemas yet",
        "Serializers register their schemas when they first use them.",
        snippet("duramen schema register SUBJECT FILE"),
      ),
    columns: [
      ["Subject", (it) => rowLink(route(["schemas", it.subject]), it.subject)],
      ["Format", ({ format }) => badge("neutral", format)],
      ["Compatibility", ({ compatibility }) => compatibility, "minor"],
      ["Version", ({ version }) => version, "number"],
      ["Id", ({ id }) => id, "number minor"],
    ],
  });
  page.equivalent = () => ({ commands: [["schema", "list"]], requests: [{ path: path() }] });
}

/** @param {Page} page @param {string} [name] */
async function showVersion(page, name) {
  const path = api(["schema"], { subject: name, version: page.query.version, id: page.query.id });
  const schema = await page.getFirst(path);
  const { subject, version, versions, references } = schema;
  const base = page.query.base ?? versions.findLast((it) => it < version) ?? "none";
  const older = base === "none" ? null : await page.getFirst(api(["schema"], { subject, version: base }));
  page.head(subject, { parent: ["Schemas", "#/schemas"] });
  page.equivalent = () => ({ commands: [["schema", "get", "--id", schema.id]], requests: [{ path }] });
  const choose = (/** @type {{currentTarget: HTMLFormElement}} */ { currentTarget }) => {
    const fields = fieldsOf(currentTarget);
    location.assign(
      route(["schemas", subject], { ...fields, base: Number(fields.version) === version && fields.base }),
    );
  };
  const others = versions.filter((it) => it !== version);
  page.add([
    stats([
      ["Format", schema.format],
      ["Id", schema.id],
      ["Versions", count(versions.length)],
      ["Compatibility", schema.compatibility.toLowerCase().replace("_", " ")],
    ]),
    html`<form class="fields" @change=${choose}>${field("Version", select("version", schema.is_deleted ? [[version, `${version} (deleted)`], ...versions] : versions, version))}
      ${field("Compare with", select("base", [["none", "Nothing"], ...others], base))}</form>`,
    references.length > 0 &&
      section(
        "References",
        facts(
          references.map((it) => [
            it.name,
            html`<a href=${route(["schemas", it.subject], { version: it.version })}>${it.subject}, version ${it.version}</a>`,
          ]),
        ),
      ),
    section(
      older ? `Changes from version ${older.version} to ${version}` : `Version ${version}`,
      drawText(schema, older),
      copyButton(() => schema.text),
    ),
  ]);
}

/** @param {Schema} schema */
const linesOf = ({ text }) => (isJson(text) ? indent(text) : text.trimEnd()).split(/\r?\n/);

/** @param {Schema} schema @param {Schema | null} older */
function drawText(schema, older) {
  const lines = diff(linesOf(older ?? schema), linesOf(schema));
  const draw = (/** @type {string} */ line) =>
    line[0] === "+"
      ? html`<ins class="good">${line}</ins>`
      : line[0] === "-"
        ? html`<del class="critical">${line}</del>`
        : `${line}\n`;
  return html`<pre class="value" tabindex="0">${lines.slice(0, LINES_MAX).map(draw)}</pre>${lines.length > LINES_MAX && html`<p class="muted">${count(lines.length - LINES_MAX)} more lines are not shown.</p>`}`;
}
