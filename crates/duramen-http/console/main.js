// Starts the console: the session, the navigation, the routes and the keyboard.

import { find, html, render } from "./html.js";
import { Page, api, respond, send } from "./page.js";
import { button, empty, failure, icon, linkButton, toast, zone } from "./view.js";

/** The route of each section, its title, and the key that follows `g`. */
const SECTIONS = [
  ["overview", "Overview", "o"],
  ["topics", "Topics", "t"],
  ["messages", "Messages", "m"],
  ["groups", "Groups", "g"],
  ["queues", "Queues", "q"],
  ["exchanges", "Exchanges", "x"],
  ["schemas", "Schemas", "s"],
  ["transactions", "Transactions", "r"],
  ["connections", "Connections", "c"],
  ["nodes", "Nodes", "n"],
  ["partitions", "Partitions", "p"],
  ["explain", "Explain", "e"],
  ["trace", "Trace", "f"],
  ["users", "Users", "u"],
];

/** The modules for routes that name an object, such as `#/topics/orders`. @type {Record<string, string>} */
const DETAILS = {
  topics: "topic",
  groups: "group",
  queues: "queue",
  partitions: "partition",
  exchanges: "exchanges",
  schemas: "schemas",
};

const main = find(document, "main");
let current = new AbortController();
/** @type {import("./types").Session | null} */
let session = null;

/** Returns the section of the address, the names after it, and its query. */
function parseRoute() {
  const [, path, query] = /^#?\/?([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  const [section, ...names] = path.split("/").filter(Boolean);
  return { section: section ?? "overview", names, query: new URLSearchParams(query) };
}

/** Shows the page that the address names. Its module is loaded on first use. */
async function showPage() {
  current.abort();
  const { signal } = (current = new AbortController());
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  const { section, names, query } = parseRoute();
  const root = find(html`<div class="stack"></div>`, "div");
  main.replaceChildren(root);
  scrollTo(0, 0);
  drawSidebar();
  try {
    session ??= await loadSession();
    drawSidebar();
    const known = SECTIONS.some(([name]) => name === section) && (names.length ? DETAILS[section] : section);
    const module = session.needs_login || section === "login" ? "login" : known;
    if (!module)
      return render(
        root,
        html`<h1>Not found</h1>${empty("There is no such page", null, linkButton("Go to the overview", "#/"))}`,
      );
    const { show } = await import(`./pages/${module}.js`);
    if (!signal.aborted) await show(new Page(root, query, session, signal), ...names.map(decodeURIComponent));
  } catch (error) {
    root.append(
      html`${!root.querySelector("h1") && html`<h1>Duramen</h1>`}${failure(
        error,
        button("Try again", () => location.reload()),
      )}`,
    );
  }
}

function drawSidebar() {
  const { section } = parseRoute();
  const entry = (/** @type {string[]} */ [name, title]) =>
    html`<a href="#/${name}" aria-current=${name === section && "page"}>${icon(name)}${title}</a>`;
  const logOut = () => send("DELETE", api(["session"])).then(reloadSession, (error) => toast(error.message));
  const account = session?.user
    ? button([icon("leave"), `Log out ${session.user}`], logOut, "quiet")
    : button([icon("users"), "Log in"], () => location.assign("#/login"), "quiet");
  render(
    find(document, "#sidebar"),
    html`
    ${button("Skip to the content", () => main.focus(), "skip")}
    <a class="brand" href="#/"><svg viewBox="0 0 32 32" aria-hidden="true"><circle cx="16" cy="16" r="14" /><circle cx="15" cy="16.8" r="9" />
      <circle class="core" cx="14.3" cy="17.4" r="4.5" /></svg>Duramen</a>
    <nav aria-label="Sections">${SECTIONS.map(entry)}</nav>
    <div class="preferences">
      <button class="quiet" title="Switch between UTC and your local time" @click=${() => zone.toggle()}>${icon("clock")}${zone.isLocal ? "Local time" : "Times in UTC"}</button>
      ${button([icon("keys"), "Shortcuts"], showShortcuts, "quiet shortcuts")}
      ${session && session.security !== "off" && account}
    </div>`,
  );
}

const loadSession = async () =>
  /** @type {import("./types").Session} */ (await (await respond({ path: api(["session"]) })).json());

/** Shows the page again if the user has changed. A status 401 with the same session must not cause a loop. */
async function reloadSession() {
  const old = JSON.stringify(session);
  const loaded = await loadSession().catch(() => null);
  if (JSON.stringify(loaded) === old || JSON.stringify(session) !== old) return;
  session = loaded;
  showPage();
}

async function showShortcuts() {
  const { openDialog } = await import("./dialog.js");
  const keys = [
    ["/", "Search or filter"],
    ["j", "Next row"],
    ["k", "Previous row"],
    ["Enter", "Open the row"],
    ["Esc", "Close a dialog, or leave a field"],
    ...SECTIONS.map(([, title, key]) => [`g ${key}`, `Go to ${title}`]),
    ["?", "Show this list"],
  ];
  openDialog(
    "Keyboard shortcuts",
    html`<dl class="facts">${keys.map(([key, text]) => html`<dt><kbd>${key}</kbd></dt><dd>${text}</dd>`)}</dl>`,
  );
}

/** Moves the focus to another row. @param {number} step */
function moveFocus(step) {
  const rows = /** @type {HTMLElement[]} */ ([...main.querySelectorAll("[data-open]")]);
  const at = rows.findIndex((row) => row.closest("tr")?.contains(document.activeElement));
  rows[Math.max(0, at + step)]?.focus();
}

/** @type {Record<string, () => unknown>} */
const SHORTCUTS = {
  "/": () =>
    /** @type {HTMLElement | null} */ (
      main.querySelector("[type=search]") ?? main.querySelector("[name=key], input")
    )?.focus(),
  j: () => moveFocus(1),
  k: () => moveFocus(-1),
  "?": showShortcuts,
};

let followsG = false;

addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (event.target instanceof Element && event.target.matches("input, select, textarea")) {
    if (event.key !== "Escape") return;
    // Without this, the browser would also clear a search field.
    event.preventDefault();
    return main.focus({ preventScroll: true });
  }
  const section = followsG && SECTIONS.find(([, , key]) => key === event.key);
  followsG = !followsG && event.key === "g";
  if (section) return location.assign(`#/${section[0]}`);
  if (!Object.hasOwn(SHORTCUTS, event.key)) return;
  event.preventDefault();
  SHORTCUTS[event.key]();
});

// A click anywhere in a row opens it, unless the user is selecting text.
addEventListener("click", ({ target }) => {
  if (!(target instanceof Element) || target.closest("a, button") || String(getSelection())) return;
  /** @type {HTMLElement | null | undefined} */ (target.closest("tr")?.querySelector("[data-open]"))?.click();
});

addEventListener("hashchange", () => {
  main.focus({ preventScroll: true });
  showPage();
});
addEventListener("zonechange", drawSidebar);
addEventListener("sessionchange", reloadSession);
showPage();
