// The unfinished transactions.

import { ask } from "../dialog.js";
import { html } from "../html.js";
import { addList } from "../list.js";
import { api, send } from "../page.js";
import { age, badge, button, count, empty, time } from "../view.js";

/** @param {import("../page.js").Page} page */
export function show(page) {
  page.head("Transactions");
  const path = addList(page, {
    noun: "transactions",
    whenEmpty: () => empty("No transaction is open", "While one is open, readers of its partitions wait for it."),
    columns: [
      ["Transactional id", (it) => it.transactional_id],
      ["State", ({ state }) => badge("note", state), "minor"],
      ["Open for", (it) => age(it.started_at), "number"],
      ["Times out at", (it) => time(it.started_at + it.timeout_ms), "minor"],
      ["Partitions", ({ partitions }) => count(partitions), "number minor"],
      ["Actions", (it) => it.state === "open" && button("Abort", () => abort(it), "small destructive"), "actions"],
    ],
  });
  page.equivalent = () => ({ commands: [["txn", "list"]], requests: [{ path: path() }] });
}

/** @param {import("../types").RowOf<"transactions">} transaction */
function abort({ transactional_id, number }) {
  ask({
    title: `Abort the transaction of ${transactional_id}?`,
    action: "Abort the transaction",
    isDestructive: true,
    body: html`<p>Readers skip its records and continue. Its producer cannot commit, and must be restarted.</p>`,
    async run() {
      await send("POST", api(["transactions", "abort"]), { transactional_id, number });
      return `Aborted the transaction of ${transactional_id}.`;
    },
  });
}
