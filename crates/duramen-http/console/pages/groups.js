// The list of consumer groups.

import { snippet } from "../dialog.js";
import { addList } from "../list.js";
import { badge, count, duration, empty, prose, route, rowLink } from "../view.js";

/** @typedef {import("../types").GroupRow} GroupRow */

/** @param {import("../page.js").Page} page */
export function show(page) {
  page.head("Groups");
  addGroups(page, ["groups"]);
}

/** Lists all groups, or those of a topic. @param {import("../page.js").Page} page @param {string[]} names */
export function addGroups(page, names) {
  const path = addList(page, {
    noun: "groups",
    names,
    whenEmpty: () =>
      empty(
        "There are no consumer groups yet",
        "A group appears when its first consumer joins.",
        snippet("duramen consume TOPIC --group GROUP"),
      ),
    columns: [
      ["Group", ({ group }) => rowLink(route(["groups", group]), group)],
      ["State", stateOf],
      ["Members", ({ members }) => count(members), "number minor", "members"],
      ["Lag in records", (group) => count(isLagKnown(group) ? group.lag_records : null), "number", "lag_records"],
      ["Lag in time", (group) => duration(isLagKnown(group) ? group.lag_ms_max : null), "number", "lag_ms_max"],
      [
        "Why",
        ({ problem, phase }) => prose(problem?.text ?? (phase === "empty" ? "no consumer is running" : "–")),
        "wrap minor",
      ],
    ],
  });
  page.equivalent = () => ({ commands: [["group", "list"]], requests: [{ path: path() }] });
}

/** @param {GroupRow} group */
const isLagKnown = ({ problem }) => problem?.code !== "no-leader";

/** @param {GroupRow} group */
function stateOf({ phase, problem, lag_records: lag }) {
  if (phase === "empty") return badge(lag ? "warning" : "neutral", "no members");
  if (problem) return badge("warning", problem.code.replaceAll("-", " "));
  return phase === "stable" ? badge("good", "stable") : badge("note", phase);
}
