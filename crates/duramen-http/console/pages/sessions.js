// The states of a queue's sessions, and the pending timeouts of sagas.

import { openDialog } from "../dialog.js";
import { html } from "../html.js";
import { addList } from "../list.js";
import { highlight, indent, isJson, preview, visible } from "../value.js";
import { empty, facts, section, time } from "../view.js";

/** @typedef {import("../types").SessionState} SessionState */

/** @param {SessionState} session */
const keyOf = ({ key, key_encoding: encoding }) => preview({ text: key, encoding }, 64);

/** @param {import("../page.js").Page} page @param {string} queue */
export function addSessions(page, queue) {
  const path = addList(page, {
    noun: "sessions",
    label: "Sessions",
    names: ["queues", queue, "sessions"],
    search: { label: "A whole key, such as order-17", parameter: "key", onEnter: true },
    pauseMs: 5000,
    whenEmpty: () => empty("No session has a state", "A saga has one from its start until it completes."),
    whenNoMatch: () => empty("This key has no state", "A saga has one from its start until it completes."),
    columns: [
      ["Key", (session) => html`<button data-open @click=${() => open(session)}>${keyOf(session)}</button>`, "clip"],
      ["State", ({ state, state_encoding: encoding }) => preview({ text: state, encoding }), "fill"],
      ["Next timeout", ({ timeouts: [next] }) => (next ? html`${visible(next.name)} ${time(next.due)}` : "–"), "minor"],
    ],
  });
  page.equivalent = () => ({
    commands: [["queue", "sessions", { operand: queue }, page.query.key ? { operand: page.query.key } : []]],
    requests: [{ path: path() }],
  });
}

/** @param {SessionState} session */
function open(session) {
  const { state, state_encoding: encoding, timeouts } = session;
  const text = !encoding && isJson(state) ? highlight(indent(state)) : visible(state);
  openDialog(
    "Session",
    html`${facts([["Key", keyOf(session)]])}${section(encoding ? "State in Base64" : "State", html`<pre class="value" tabindex="0">${text}</pre>`)}${
      timeouts.length > 0 && section("Pending timeouts", facts(timeouts.map((it) => [visible(it.name), time(it.due)])))
    }`,
    "drawer",
  );
}
