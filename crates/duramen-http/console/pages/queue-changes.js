// Creates, purges and deletes queues.

import { ask, field, input, parsePairs } from "../dialog.js";
import { html } from "../html.js";
import { api, send } from "../page.js";
import { counted, route, sentence, toast } from "../view.js";

export function createQueue() {
  ask({
    title: "Create a queue",
    action: "Create",
    body: html`${field("Name", input("name", "", { required: true }))}
      ${field("Topics (optional)", input("topics"), "Separated by commas. By default, the queue gets a topic with its own name.")}
      ${field("Settings (optional)", html`<textarea name="settings" rows="3" placeholder="lease=60s"></textarea>`, "One NAME=VALUE per line. Add start=earliest to include existing records.")}`,
    async run({ name, topics, settings }) {
      await send("POST", api(["queues"]), {
        name,
        topics: topics.split(/[\s,]+/).filter(Boolean),
        settings: Object.fromEntries(parsePairs(settings)),
      });
      location.assign(route(["queues", name]));
      return `Created the queue ${name}.`;
    },
  });
}

/** @param {string} name */
export async function purgeQueue(name) {
  const plan = await send("POST", api(["queues", name, "purge"], { dry_run: true })).catch((error) =>
    toast(sentence(error.message)),
  );
  if (!plan) return;
  const queue = await send("GET", api(["queues", name])).catch(() => null);
  const hasSessions = queue?.settings.some((it) => it.name === "sessions" && it.value === "on");
  ask({
    title: `Purge the queue ${name}?`,
    action: "Purge the queue",
    isDestructive: true,
    typed: name,
    body: html`<p>This removes ${counted(plan.removed, "message")}, including dead letters, and any that arrive until you confirm. Their records remain in the topics.</p>
      ${hasSessions && html`<p>The states of sessions remain. A saga whose timeout is removed waits without end.</p>`}`,
    run: async () => `Removed ${counted((await send("POST", api(["queues", name, "purge"]))).removed, "message")}.`,
  });
}

/** @param {string} name */
export function deleteQueue(name) {
  ask({
    title: `Delete the queue ${name}?`,
    action: "Delete the queue",
    isDestructive: true,
    typed: name,
    body: html`<p>Its messages and dead letters are never delivered. Its topics remain. This cannot be undone.</p>`,
    async run() {
      await send("DELETE", api(["queues", name]));
      location.assign("#/queues");
      return `Deleted the queue ${name}.`;
    },
  });
}
