// The virtual hosts, exchanges and bindings of AMQP.

import { html } from "../html.js";
import { addList } from "../list.js";
import { api } from "../page.js";
import { preview } from "../value.js";
import { badge, count, empty, route, rowLink } from "../view.js";

/** @typedef {import("../page.js").Page} Page */

/** @param {string} kind @param {import("../types").AmqpName} end */
const linkTo = (kind, end) => html`<a href=${route([kind, end.name])}>${end.local_name}</a>`;

/** @param {Page} page @param {string} [name] */
export async function show(page, name) {
  if (name) {
    page.head(name, { parent: ["Exchanges", "#/exchanges"] });
    return addBindings(page, "exchanges", name);
  }
  page.head("Exchanges");
  const { virtual_hosts: hosts } = await page.getFirst(api(["exchanges"], { limit: 1 }));
  page.add(
    html`<div class="row"><span class="muted">Virtual hosts</span>${hosts.map((host) => html`<a class="button small" href=${route(["exchanges"], { search: host })}>${host}</a>`)}</div>`,
  );
  const path = addList(page, {
    noun: "exchanges",
    whenEmpty: () =>
      empty("There are no exchanges yet", "Clients of RabbitMQ declare exchanges to route messages to queues."),
    columns: [
      ["Exchange", (it) => rowLink(route(["exchanges", it.name]), it.local_name)],
      ["Virtual host", (it) => it.virtual_host],
      ["Type", ({ kind }) => kind],
      [
        "Features",
        ({ features }) => html`<span class="chips">${features.map((it) => badge("neutral", it))}</span>`,
        "minor",
      ],
      ["Alternate", ({ alternate }) => (alternate ? linkTo("exchanges", alternate) : "–"), "minor"],
      ["Bindings", ({ bindings }) => count(bindings), "number"],
    ],
  });
  page.equivalent = () => ({ commands: [], requests: [{ path: path() }] });
}

/** @param {Page} page @param {"exchanges" | "queues"} kind @param {string} name */
export function addBindings(page, kind, name) {
  const path = addList(page, {
    noun: "bindings",
    names: [kind, name, "bindings"],
    whenEmpty: () =>
      empty(
        "There are no bindings",
        "A binding routes the messages of an AMQP exchange to a queue or another exchange.",
      ),
    columns: [
      ["From", ({ source }) => linkTo("exchanges", source)],
      ["Routing key", (it) => preview({ text: it.routing_key })],
      [
        "To",
        (it) =>
          it.is_to_queue
            ? linkTo("queues", it.destination)
            : html`${linkTo("exchanges", it.destination)} ${badge("neutral", "exchange")}`,
      ],
      [
        "Arguments",
        (it) => (it.arguments && it.arguments !== "{}" ? preview({ text: it.arguments }) : "–"),
        "wrap minor",
      ],
    ],
  });
  page.equivalent = () => ({ commands: [], requests: [{ path: path() }] });
}
