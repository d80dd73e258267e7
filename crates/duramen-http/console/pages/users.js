// Users, their API keys, and permissions.

import { ask, checkbox, field, formIn, input, openDialog, select, showChosenParts, snippet } from "../dialog.js";
import { html } from "../html.js";
import { addList, tabs } from "../list.js";
import { api, send } from "../page.js";
import { badge, button, empty, route, rowLink, time } from "../view.js";

/** @typedef {import("../types").User} User */
/** @typedef {import("../types").Acl} Acl */

const OPERATIONS = [
  "read",
  "write",
  "create",
  "delete",
  "alter",
  "describe",
  "describe-configs",
  "alter-configs",
  "all",
];
const KINDS = ["topic", "group", "queue", "transactional-id", "cluster"];

/** @param {import("../page.js").Page} page */
export function show(page) {
  const isPermissions = page.query.tab === "permissions";
  const isOn = page.session.security !== "off";
  const action = isPermissions
    ? button("Add permission", () => addAcl(page.query.user), "primary")
    : button("Create user", createUser, "primary");
  page.head("Users", { actions: isOn && action });
  page.equivalent = () => ({
    commands: [[isPermissions ? "acl" : "user", "list"]],
    requests: [{ path: api([isPermissions ? "acls" : "users"]) }],
  });
  if (!isOn)
    return page.add(
      empty(
        "Security is off",
        "This cluster has no users, and every client may do everything. To try users and permissions, start a secured cluster.",
        snippet("duramen dev --secure"),
      ),
    );
  page.add(
    tabs([
      ["Users", "#/users", !isPermissions],
      ["Permissions", route(["users"], { tab: "permissions" }), isPermissions],
    ]),
  );
  if (isPermissions) return addPermissions(page);
  addList(page, {
    noun: "users",
    whenEmpty: () => empty("There are no users yet"),
    columns: [
      [
        "User",
        ({ user, admin }) =>
          html`${rowLink(route(["users"], { tab: "permissions", user }), user)} ${admin && badge("note", "administrator")}`,
      ],
      ["Password", (user) => (user.has_password ? "set" : "none"), "minor"],
      ["API keys", drawKeys],
      ["Created", (user) => time(Date.parse(user.created_at)), "minor"],
      [
        "Actions",
        ({ user }) => [
          button("Set password", () => setPassword(user), "small"),
          button("Create key", () => createKey(user), "small"),
          button("Delete", () => deleteUser(user), "small destructive"),
        ],
        "actions",
      ],
    ],
  });
}

/** @param {User} user */
const drawKeys = ({ keys }) =>
  keys.length === 0
    ? "none"
    : keys.map(({ id }) => html`<div><code>${id}</code> ${button("Revoke", () => deleteKey(id), "small quiet")}</div>`);

/** @param {import("../page.js").Page} page */
function addPermissions(page) {
  addList(page, {
    noun: "acls",
    label: "Permissions",
    search: { label: "Only for the user with this name", parameter: "user" },
    whenEmpty: () =>
      empty(
        "There are no permissions yet",
        "Administrators may do everything. Other users may do nothing until a permission allows it.",
      ),
    whenNoMatch: () =>
      empty(
        `No permission applies to ${page.query.user}`,
        "Administrators may do everything. Other users may do nothing until a permission allows it.",
      ),
    columns: [
      ["User", ({ user }) => (user === "*" ? "All users" : user)],
      ["Effect", ({ permission }) => badge(permission === "allow" ? "good" : "critical", permission)],
      ["Operation", ({ operation }) => operation],
      ["Resource", resourceOf],
      ["From", ({ host }) => (host === "*" ? "any address" : host), "minor"],
      ["Actions", (acl) => button("Remove", () => removeAcl(acl), "small destructive"), "actions"],
    ],
  });
}

/** @param {Acl} acl */
function resourceOf({ kind, name, pattern }) {
  if (kind === "cluster") return "the cluster";
  if (pattern === "prefixed") return html`${kind}s that start with <code>${name}</code>`;
  return name === "*" ? `all ${kind}s` : html`${kind} <code>${name}</code>`;
}

/** @param {boolean} required */
const passwordInput = (required) =>
  html`<input type="password" name="password" required=${required} autocomplete="new-password">`;

function createUser() {
  ask({
    title: "Create a user",
    action: "Create",
    body: html`${field("Name", input("user", "", { required: true }))}
      ${field("Password", passwordInput(false), "Empty for a user that only has API keys.")}
      ${checkbox("admin", "Administrator: may do everything")}`,
    run: ({ user, password, admin }) =>
      send("POST", api(["users"]), { user, password: password || null, admin: Boolean(admin) }).then(
        () => `Created the user ${user}.`,
      ),
  });
}

/** @param {string} user */
function setPassword(user) {
  ask({
    title: `Set the password of ${user}`,
    action: "Set the password",
    body: field("New password", passwordInput(true), "Clients with the old password are disconnected."),
    run: ({ password }) =>
      send("PUT", api(["users", user, "password"]), { password }).then(() => `Changed the password of ${user}.`),
  });
}

/** @param {string} user */
function createKey(user) {
  ask({
    title: `Create an API key for ${user}?`,
    action: "Create the key",
    body: html`<p>The key has all permissions of its user.</p>`,
    async run() {
      const { token } = await send("POST", api(["users", user, "keys"]));
      openDialog(`The new key of ${user}`, html`<p>Copy the key now. It is not shown again.</p>${snippet(token)}`);
    },
  });
}

/** @param {string} id */
function deleteKey(id) {
  ask({
    title: "Revoke the API key?",
    action: "Revoke the key",
    isDestructive: true,
    body: html`<p>Clients that use the key <code>${id}</code> are disconnected.</p>`,
    run: () => send("DELETE", api(["keys", id])).then(() => "Revoked the key."),
  });
}

/** @param {string} user */
function deleteUser(user) {
  ask({
    title: `Delete the user ${user}?`,
    action: "Delete the user",
    isDestructive: true,
    typed: user,
    body: html`<p>Its API keys and permissions are deleted too, and its clients are disconnected.</p>`,
    run: () => send("DELETE", api(["users", user])).then(() => `Deleted the user ${user}.`),
  });
}

/** @param {string} [user] */
function addAcl(user) {
  const dialog = ask({
    title: "Add a permission",
    action: "Add",
    body: html`<div class="fields">${field("User", input("user", user, { required: true }), "* for all users.")}${field("Effect", select("permission", ["allow", "deny"]), "A denial wins.")}</div>
      <div class="checks" role="group" aria-label="Operations">${OPERATIONS.map((operation) => checkbox(operation, operation, operation === "read"))}</div>
      <div class="fields">${field("Resource", select("kind", KINDS))}
        <fieldset data-when=${`kind=${KINDS.slice(0, -1)}`}>${field("Name", input("name", "", { required: true }), "* for all.")}
          ${field(
            "Match",
            select("pattern", [
              ["literal", "Exact name"],
              ["prefixed", "Prefix"],
            ]),
          )}</fieldset></div>
      ${field("Client address (optional)", input("host", "", { placeholder: "Any" }))}`,
    async run(fields) {
      const { user, permission, kind, name = "", pattern, host } = fields;
      // Such a name matches no topic, so a denial with it would protect nothing.
      if (kind === "topic" && name.includes("*") && (name !== "*" || pattern === "prefixed"))
        throw new Error("use * alone as an exact name, or a prefix without *");
      const acls = OPERATIONS.filter((operation) => fields[operation]).map((operation) => ({
        user,
        permission,
        operation,
        kind,
        name,
        pattern,
        host: host || "*",
      }));
      if (acls.length === 0) throw new Error("choose at least one operation");
      await send("POST", api(["acls"]), { acls });
      return "Added the permission.";
    },
  });
  showChosenParts(formIn(dialog));
}

/** @param {Acl} acl */
function removeAcl(acl) {
  ask({
    title: "Remove the permission?",
    action: "Remove the permission",
    isDestructive: true,
    body: html`<p>It ${acl.permission === "allow" ? "allows" : "denies"} ${acl.operation} on ${resourceOf(acl)} for ${acl.user}.</p>`,
    run: () => send("POST", api(["acls", "remove"]), { acls: [acl] }).then(() => "Removed the permission."),
  });
}
