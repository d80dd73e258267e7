// Fields for times. The node parses them, so they have the spellings of the command line.

import { field } from "./dialog.js";
import { find, html, render } from "./html.js";
import { api, send } from "./page.js";
import { fullTime, zone } from "./view.js";

const DAYS = ["yesterday", "today", "tomorrow"];

/** Adds the browser's zone to a day or a plain date, if that zone is selected. The node would assume UTC. @param {string} [typed] */
export function zoned(typed = "") {
  const text = typed.trim();
  if (!zone.isLocal) return text;
  const [day, now] = [DAYS.indexOf(text.toLowerCase()), new Date()];
  if (day >= 0) return new Date(now.getFullYear(), now.getMonth(), now.getDate() + day - 1).toISOString();
  const [, date, clock] = /^(\d{4}-\d\d-\d\d)(?:[t ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?))?$/i.exec(text) ?? [];
  const local = new Date(`${date}T${clock ?? "00:00"}`);
  // The browser would turn February 30 into a day in March.
  return date && local.getDate() === Number(date.slice(8)) ? local.toISOString() : text;
}

/** Returns milliseconds since 1970, or throws. @param {string} typed */
export async function readTime(typed) {
  const { time, note } = await send("GET", api(["time"], { text: zoned(typed) || " " }));
  if (time == null) throw new Error(note ?? "");
  return time;
}

/** Returns a field that shows how its text is understood. @param {string} label @param {string} name @param {string} value @param {string} [ifEmpty] Makes it optional. */
export function timeField(label, name, value, ifEmpty) {
  const control = html`<input name=${name} value=${value} required=${!ifEmpty} placeholder=${ifEmpty} autocomplete="off">`;
  const input = /** @type {HTMLInputElement} */ (find(control, "input"));
  const whole = field(label, input, " ");
  const help = find(whole, "small");
  const explain = async () => {
    const typed = input.value;
    const meaning =
      typed &&
      (await readTime(typed).then(
        (time) => html`<b>${fullTime(time)} ${zone.name}</b>Or 15m, yesterday, 2026-01-31 12:00`,
        (error) => html`<b>Not a time</b>${error.message}`,
      ));
    if (typed === input.value) render(help, meaning);
  };
  input.addEventListener("input", explain);
  explain();
  return whole;
}
