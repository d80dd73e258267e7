// Dialogs and forms: questions before changes, fields, and the commands of a page.

import { escaped, find, html, render } from "./html.js";
import { failure, toast } from "./view.js";

/** @typedef {import("./html.js").Content} Content */
/** @typedef {Record<string, string>} Fields */

/**
 * Opens a modal dialog, which is removed when it closes or the page changes.
 * @param {string} title @param {Content} body @param {string} [kind] "wide" or "drawer"
 */
export function openDialog(title, body, kind) {
  const id = `dialog-${document.querySelectorAll("dialog").length}`;
  const dialog = document.createElement("dialog");
  dialog.className = kind ?? "";
  dialog.setAttribute("aria-labelledby", id);
  dialog.append(html`<div class="dialog-head"><h2 id=${id}>${title}</h2>
    <button class="quiet close" aria-label="Close" @click=${() => dialog.close()}>✕</button></div>
    <div class="dialog-body">${body}</div>`);
  dialog.onclose = () => dialog.remove();
  // A click beside a form must not discard what was typed.
  dialog.onmousedown = ({ target }) => target === dialog && !dialog.querySelector("form") && dialog.close();
  document.body.append(dialog);
  dialog.showModal();
  /** @type {HTMLElement | null} */ (dialog.querySelector("input, select, textarea"))?.focus();
  return dialog;
}

/** Returns the values of a form. @param {HTMLFormElement} form */
export const fieldsOf = (form) => /** @type {Fields} */ (Object.fromEntries(new FormData(form)));

/** Returns a handler for the submission of a form. @param {(fields: Fields, form: HTMLFormElement) => unknown} handle */
export const submits = (handle) => (/** @type {SubmitEvent} */ event) => {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.currentTarget);
  handle(fieldsOf(form), form);
};

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {Content} body
 * @property {string} action The label of the button that makes the change.
 * @property {(fields: Fields, form: HTMLFormElement) => Promise<string | void>} run Makes the change, and returns a message.
 * @property {boolean} [isDestructive]
 * @property {string} [typed] A name that the user must type to confirm.
 * @property {string} [kind]
 */

/** Asks before a change. After a failure, the dialog stays open and shows the error. @param {Question} question */
export function ask({ title, body, action, run, isDestructive, typed, kind }) {
  const submit = submits(async (fields, form) => {
    const button = find(form, "[type=submit]");
    if (button.ariaBusy) return;
    button.ariaBusy = "true";
    render(find(form, ".outcome"), null);
    try {
      const message = await run(fields, form);
      dialog.close();
      if (message) toast(message);
      dispatchEvent(new Event("refresh"));
    } catch (error) {
      render(find(form, ".outcome"), failure(error));
    }
    button.ariaBusy = null;
  });
  const compare = (/** @type {{target: HTMLInputElement}} */ { target }) =>
    find(dialog, "[type=submit]").toggleAttribute("disabled", target.value !== typed);
  const dialog = openDialog(
    title,
    html`<form @submit=${submit}>${body}
    ${typed != null && field(html`Type <code>${typed}</code> to confirm`, html`<input name="confirmation" autocomplete="off" @input=${compare}>`)}
    <div class="outcome"></div>
    <div class="buttons"><button type="button" class="cancel" @click=${() => dialog.close()}>Cancel</button>
      <button type="submit" class=${isDestructive ? "danger" : "primary"} disabled=${typed != null}>${action}</button></div></form>`,
    kind,
  );
  if (!dialog.querySelector("input, select, textarea"))
    find(dialog, isDestructive ? ".cancel" : "[type=submit]").focus();
  return dialog;
}

/** @param {Content} label @param {Content} control @param {Content} [help] */
export const field = (label, control, help) =>
  html`<label class="field"><span>${label}</span>${control}${help && html`<small>${help}</small>`}</label>`;

/** @param {string} name @param {string | number} [value] @param {{required?: boolean, placeholder?: string, list?: string}} [options] */
export const input = (name, value = "", { required, placeholder, list } = {}) =>
  html`<input name=${name} value=${value} required=${required} placeholder=${placeholder} list=${list} autocomplete="off" autocapitalize="off" spellcheck="false">`;

/** @param {string} name @param {string | number} value @param {number} [min] @param {boolean} [required] */
export const numberInput = (name, value, min = 0, required = true) =>
  html`<input type="number" name=${name} value=${value} min=${min} required=${required}>`;

/** @param {string} name @param {(string | number | [string | number, string])[]} choices @param {string | number} [chosen] */
export function select(name, choices, chosen) {
  const options = choices.map((choice) => {
    const [value, label] = Array.isArray(choice) ? choice : [choice, choice];
    return html`<option value=${value} selected=${String(value) === String(chosen)}>${label}</option>`;
  });
  return html`<select name=${name}>${options}</select>`;
}

/** @param {string} name @param {Content} label @param {boolean} [checked] */
export const checkbox = (name, label, checked) =>
  html`<label class="check"><input type="checkbox" name=${name} checked=${checked}>${label}</label>`;

/** Shows only the parts of a form whose `data-when="NAME=A,B"` matches, and disables the others. @param {HTMLFormElement} form */
export function showChosenParts(form) {
  const update = () => {
    for (const part of /** @type {NodeListOf<HTMLFieldSetElement>} */ (form.querySelectorAll("fieldset[data-when]"))) {
      const [name, values] = (part.dataset.when ?? "").split("=");
      part.hidden = part.disabled = !values.split(",").includes(fieldsOf(form)[name]);
    }
  };
  form.addEventListener("input", update);
  form.addEventListener("change", update);
  update();
}

/** @param {ParentNode} parent */
export const formIn = (parent) => /** @type {HTMLFormElement} */ (find(parent, "form"));

/** Parses lines of the form NAME=VALUE. @param {string} text @returns {[string, string][]} */
export function parsePairs(text) {
  return text
    .split(/\r?\n/)
    .filter((line) => line.trim())
    .map((line) => {
      const at = line.indexOf("=");
      if (at < 1) throw new Error(`"${line}" must have the form NAME=VALUE`);
      return [line.slice(0, at).trim(), line.slice(at + 1)];
    });
}

/** Quotes a word for a shell, if necessary. The result has no hidden characters. @param {string | number} word */
export function quote(word) {
  const text = String(word);
  if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(text)) return text;
  // Backslashes are outside of the quotes, because fish interprets them inside.
  if (escaped(text) === text) return `'${text.replace(/['\\]/g, "'\\$&'")}'`;
  const octal = (/** @type {number} */ byte) => `\\${byte.toString(8).padStart(3, "0")}`;
  return `$'${text.replace(/[^\w./-]+/g, (part) => Array.from(new TextEncoder().encode(part), octal).join(""))}'`;
}

/**
 * A part of a command. A name must be an operand or the value of an option, because it may start with a dash.
 * @typedef {string | number | false | null | undefined | {operand: string} | {option: string, value: string | number}} Word
 */

/** Returns a command line. Missing words are left out. @param {(Word | Word[])[]} words */
export function commandLine(words) {
  const all = words.flat();
  const operands = all.flatMap((word) => (word instanceof Object && "operand" in word ? word.operand : []));
  const last = operands.some((operand) => operand.startsWith("-")) ? ["--", ...operands.map(quote)] : [];
  const text = (/** @type {Word} */ word) => {
    if (word === false || word == null) return [];
    if (typeof word !== "object") return quote(word);
    if ("operand" in word) return last.length ? [] : quote(word.operand);
    return word.option + (String(word.value).startsWith("-") ? "=" : " ") + quote(word.value);
  };
  return ["duramen", ...all.flatMap(text), ...last].join(" ");
}

/** @param {import("./page.js").Request} request */
export function curlLine({ path, method, body }) {
  const url = new URL(path, document.baseURI);
  const login = url.protocol === "https:" ? " --cacert ca.pem -u USER" : "";
  const options = `${url.searchParams.has("follow") ? " -N" : ""}${login}${method ? ` -X ${method}` : ""}`;
  return `curl${options} ${quote(url.href)}${body ? ` --json ${quote(JSON.stringify(body))}` : ""}`;
}

/** Returns a button that copies a text. @param {() => string} text @param {string} [label] */
export function copyButton(text, label = "Copy") {
  // Pages without TLS have no access to the clipboard, except on localhost.
  const copy = async (/** @type {{currentTarget: HTMLElement}} */ { currentTarget: button }) => {
    await navigator.clipboard.writeText(text()).then(
      () => render(button, "Copied"),
      () => render(button, "Not copied"),
    );
    setTimeout(() => render(button, label), 1500);
  };
  return isSecureContext && html`<button type="button" class="small" @click=${copy}>${label}</button>`;
}

/** Shows a line that can be copied. @param {string} text */
export const snippet = (text) => html`<div class="snippet"><code>${text}</code>${copyButton(() => text)}</div>`;

/** Shows how to get the content of a page in a terminal. @param {import("./page.js").Equivalent} equivalent */
export const equivalents = ({ commands, requests, note }) => html`
  ${commands.length > 0 && html`<h3>As command</h3>`}${commands.map((words) => snippet(commandLine(words)))}${note && html`<p class="muted">${note}</p>`}
  <h3>As curl</h3>${requests.map((request) => snippet(curlLine(request)))}`;
