// The connections of clients to all nodes.

import { html } from "../html.js";
import { addList } from "../list.js";
import { badge, bytes, duration, empty } from "../view.js";

/** @param {import("../page.js").Page} page */
export function show(page) {
  page.head("Connections");
  const path = addList(page, {
    noun: "connections",
    search: { label: "Search by address or protocol", parameter: "search" },
    whenEmpty: () => empty("No client is connected"),
    columns: [
      ["Client", ({ address }) => html`<code>${address}</code>`],
      ["Protocol", ({ protocol }) => badge("neutral", protocol)],
      ["Node", ({ node }) => `Node ${node}`, "minor"],
      ["Connected for", (it) => duration(it.age_seconds * 1000), "number minor", "age_seconds"],
      ["Received", (it) => bytes(it.received_bytes), "number", "received_bytes"],
    ],
  });
  page.equivalent = () => ({ commands: [], requests: [{ path: path() }] });
}
