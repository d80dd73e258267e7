// Resets the offsets of a group. Only the plan that the preview shows can be applied.

import {
  ask,
  checkbox,
  equivalents,
  field,
  fieldsOf,
  formIn,
  numberInput,
  select,
  showChosenParts,
} from "../dialog.js";
import { find, html, render } from "../html.js";
import { TYPING_MS } from "../list.js";
import { ApiError, api, hasCode, send } from "../page.js";
import { readTime, timeField } from "../time.js";
import { button, count, counted, failure, loading, notice, sum, table } from "../view.js";

/** @typedef {import("../types").Plan} Plan */
/** @typedef {import("../dialog.js").Fields} Fields */

/** @type {[string, string][]} */
const TARGETS = [
  ["time", "A time"],
  ["earliest", "The first record"],
  ["latest", "The end"],
  ["offset", "An offset"],
  ["shift", "A shift from now"],
];

/** @param {import("../types").Group} group */
export function resetOffsets({ group, partitions }) {
  const topics = [...new Set(partitions.map(({ topic }) => topic))];
  /** @type {Plan | null} */
  let plan = null;
  let [round, timer] = [0, 0];
  const dialog = ask({
    title: `Reset the offsets of ${group}`,
    action: "Reset as previewed",
    kind: "wide",
    isDestructive: true,
    body: html`<div class="fields">
        ${field("Reset to", select("to", TARGETS))}
        <fieldset data-when="to=time">${timeField("Time", "time", "1h")}</fieldset>
        <fieldset data-when="to=offset">${field("Offset", numberInput("offset", 0))}</fieldset>
        <fieldset data-when="to=shift">${field("Records", numberInput("shift", -100, Number.MIN_SAFE_INTEGER), "Negative to go back.")}</fieldset>
        ${field("Topic", select("topic", [["", "All topics"], ...topics], topics.length === 1 ? topics[0] : ""))}
        <fieldset data-when=${`topic=${topics}`}>${field("Partition", html`<input type="number" name="partition" min="0" placeholder="All">`)}</fieldset>
      </div><div class="region preview" aria-live="polite"></div><div class="region conflict"></div>`,
    async run({ force }) {
      const applied = await send("POST", api(["groups", group, "reset"]), { plan, force: Boolean(force) }).catch(
        (error) => {
          if (hasCode(error, "GROUP_IN_USE"))
            error.hint = "Nothing was reset. Stop the consumers that use Kafka clients, and try again.";
          if (!hasCode(error, "GROUP_CHANGED")) throw error;
          render(
            conflict,
            html`<div class="row">${button("Preview again", preview)}${checkbox("force", "Set the previewed offsets even though the group has changed")}</div>`,
          );
          throw new ApiError({
            error: error.code,
            text: "The group has changed since the preview, so nothing was reset.",
            hint: error.message,
          });
        },
      );
      return `Reset ${counted(applied.partitions.length, "partition")} of ${group}.`;
    },
  });
  const form = formIn(dialog);
  const [region, conflict] = [find(form, ".preview"), find(form, ".conflict")];
  /** @param {Plan | null} next @param {import("../html.js").Content} content */
  const offer = (next, content) => {
    plan = next;
    find(form, "[type=submit]").toggleAttribute("disabled", !plan?.partitions.length || plan.members_must_stop);
    render(region, content);
  };
  const blocked = () =>
    notice(
      "critical",
      "Stop the group's consumers first",
      "They use Kafka's classic protocol, and would overwrite the new offsets. The table Members lists them.",
      button("Preview again", preview, "small"),
    );
  function preview() {
    const started = ++round;
    const isValid = form.checkValidity();
    clearTimeout(timer);
    for (const old of [conflict, find(form, ".outcome")]) render(old, null);
    offer(
      null,
      isValid ? loading() : html`<div class="loading">The preview appears when the fields are complete.</div>`,
    );
    if (!isValid) return;
    const load = async () => {
      const { request, command } = await describe(group, fieldsOf(form));
      const terminal = html`<details><summary>As command / curl</summary><div class="stack">${equivalents({ commands: [command], requests: [request] })}</div></details>`;
      const answer = await send("POST", request.path, request.body);
      if (started === round) offer(answer, [answer.members_must_stop && blocked(), drawPlan(answer), terminal]);
    };
    timer = setTimeout(
      () => load().catch((error) => started === round && offer(null, failure(error, button("Preview again", preview)))),
      TYPING_MS,
    );
  }
  showChosenParts(form);
  // A field's `change` event comes when it loses the focus, which would discard the preview during the click that applies it.
  for (const type of ["input", "change"]) {
    form.addEventListener(
      type,
      ({ target }) =>
        /** @type {Element} */ (target).matches(type === "input" ? ".fields input" : ".fields select") && preview(),
    );
  }
  // Enter in a field must not apply a plan that the user has not read yet.
  form.onkeydown = ({ key, target }) => !(key === "Enter" && target instanceof HTMLInputElement);
  preview();
}

/** Returns the request and the command for a preview. @param {string} group @param {Fields} fields */
async function describe(group, { to, time, offset, shift, topic, partition }) {
  const value =
    to === "time"
      ? new Date(await readTime(time)).toISOString()
      : to === "offset"
        ? Number(offset)
        : to === "shift"
          ? Number(shift)
          : null;
  const body = {
    to: /** @type {import("../types").ResetTarget} */ (value == null ? to : { [to]: value }),
    topic: topic || undefined,
    partition: partition ? Number(partition) : undefined,
  };
  const scope = [
    ...(topic ? [{ option: "--topic", value: topic }] : []),
    ...(partition ? ["--partition", partition] : []),
  ];
  return {
    request: { method: "POST", path: api(["groups", group, "reset"], { dry_run: true }), body },
    command: [
      "group",
      "reset",
      { operand: group },
      to === "shift" ? "--shift" : `--to-${to}`,
      value,
      scope,
      "--dry-run",
    ],
  };
}

/** Shows the old and the new offsets side by side. @param {Plan} plan */
function drawPlan({ partitions, skipped, members, members_must_stop: mustStop }) {
  // Without an offset, the lag counts from the first record.
  const change = (/** @type {Plan["partitions"][0]} */ one) => one.then - (one.now ?? one.log_start_offset);
  const changes = partitions.map(change);
  const [again, passed] = [-(sum(changes.filter((it) => it < 0)) ?? 0), sum(changes.filter((it) => it > 0)) ?? 0];
  const effects = [
    again > 0 && `reads ${counted(again, "record")} again`,
    passed > 0 && `skips ${counted(passed, "record")}`,
  ].filter(Boolean);
  const title = effects.length
    ? `the group ${effects.join(" and ")}`
    : partitions.some(({ now }) => now == null)
      ? "the group gets new offsets"
      : "no offset changes";
  const effect = (/** @type {Plan["partitions"][0]} */ one) => {
    const records = change(one);
    const text =
      one.now == null && records === 0
        ? "had no offset"
        : records === 0
          ? "no change"
          : records < 0
            ? `${count(-records)} again`
            : `${count(records)} skipped`;
    return one.asked_for == null
      ? text
      : `${text}; ${one.asked_for > one.then ? "the partition ends here" : "earlier records do not exist"}`;
  };
  return html`${notice(passed > 0 ? "warning" : "note", `Preview: ${title}`, `Nothing has changed yet.${members && !mustStop ? " Stop members that use Kafka clients first. Other members continue at the new offsets." : ""}`)}
    ${
      partitions.length > 0 &&
      table("Preview", partitions, [
        ["Partition", ({ topic, partition }) => `${topic}/${partition}`],
        ["Offset now", ({ now }) => count(now), "number"],
        ["New offset", ({ then }) => html`<b>${count(then)}</b>`, "number"],
        ["Lag afterwards", (one) => count(one.high_watermark - one.then), "number minor"],
        ["Effect", effect],
      ])
    }${
      skipped.length > 0 &&
      notice(
        "warning",
        `Left out: ${counted(skipped.length, "partition")}`,
        skipped.map((one) => `${one.topic}/${one.partition}: ${one.reason}. `),
      )
    }`;
}
