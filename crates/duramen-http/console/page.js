// Connects a page to the JSON API: requests, and regions that refresh themselves.

import { find, html, render } from "./html.js";
import { address, button, failure, loading, notice, time } from "./view.js";

/** @import { Address, AddressOf, Answer, Body, Failure, Method, Route } from "./types" */
/** @typedef {import("./html.js").Content} Content */
/** @typedef {import("./dialog.js").Word} Word */
/** @typedef {{path: string, method?: string, body?: object}} Request */
/** The commands and requests that return the content of a page. @typedef {{commands: (Word | Word[])[][], requests: Request[], note?: string}} Equivalent */

/** With this pause, a lost node is shown within three seconds. */
const REFRESH_MS = 1000;
/** A node that accepts a request and does not answer must not leave old data looking current. */
const REFRESH_TIMEOUT_MS = 15_000;

/** An error of the API, or a lost connection. */
export class ApiError extends Error {
  /** @param {Omit<Failure, "hint"> & Partial<Failure>} body */
  constructor({ error, text, hint }) {
    super(text);
    this.code = error;
    this.hint = hint;
  }
}

/** @param {unknown} error @param {string} code */
export const hasCode = (error, code) => error instanceof ApiError && error.code === code;

/**
 * Returns an address of the API. It is relative, so that a proxy may add any prefix.
 * @template {(string | number)[]} const Names
 * @param {Names} names
 * @param {import("./view.js").Parameters} [parameters]
 */
export const api = (names, parameters) => /** @type {AddressOf<Names>} */ (`v1/${address(names, parameters)}`);

/** Sends a request, and throws unless it succeeds. @param {Request} request @param {AbortSignal} [signal] */
export async function respond({ path, method, body }, signal) {
  const content = body && { body: JSON.stringify(body), headers: { "content-type": "application/json" } };
  const response = await fetch(path, { method, signal, cache: "no-store", ...content }).catch(() => {
    const hint = method
      ? "The change may have been made. Check before you repeat it."
      : "Every other node serves the same console.";
    throw new ApiError({ error: "NO_CONNECTION", text: "This node does not answer.", hint });
  });
  if (response.ok) return response;
  if (response.status === 401 && path !== api(["session"])) dispatchEvent(new Event("sessionchange"));
  // The error pages of a proxy are not JSON.
  const problem = await response.json().catch(() => null);
  throw new ApiError(
    problem?.text ? problem : { error: "HTTP", text: `The request failed with status ${response.status}.` },
  );
}

/**
 * Sends a request and returns its JSON.
 * @template {Method} M
 * @template {Route<M>} R
 * @param {M} method
 * @param {Address<R>} path
 * @param {Body<M, R> & object} [body]
 * @returns {Promise<Answer<M, R>>}
 */
export const send = async (method, path, body) => (await respond({ method, path, body })).json();

/** The page that is shown. Its requests and timers end when the user leaves it. */
export class Page {
  /** @type {() => Equivalent} */
  equivalent = () => ({ commands: [], requests: [] });

  /** @param {HTMLElement} root @param {URLSearchParams} query @param {import("./types").Session} session @param {AbortSignal} signal */
  constructor(root, query, session, signal) {
    this.root = root;
    this.query = Object.fromEntries(query);
    this.session = session;
    this.signal = signal;
  }

  /**
   * Returns the JSON at an address.
   * @template {Route<"GET">} R
   * @param {Address<R>} path
   * @returns {Promise<Answer<"GET", R>>}
   */
  async get(path) {
    return (await respond({ path }, AbortSignal.any([this.signal, AbortSignal.timeout(REFRESH_TIMEOUT_MS)]))).json();
  }

  /**
   * Like `get`, for data without which the rest of the page cannot be built.
   * @template {Route<"GET">} R
   * @param {Address<R>} path
   */
  getFirst(path) {
    const region = this.region();
    render(region, loading());
    return this.get(path).finally(() => region.remove());
  }

  /** Changes the query in the address bar without loading the page again. @param {import("./view.js").Parameters} query */
  remember(query) {
    if (!this.signal.aborted) history.replaceState(null, "", location.hash.split("?")[0] + address([], query));
  }

  /** Shows the heading. @param {string} title @param {{parent?: [string, string], actions?: Content}} [options] */
  head(title, { parent, actions } = {}) {
    document.title = `${title} · Duramen`;
    const showCommands = async () => {
      const { equivalents, openDialog } = await import("./dialog.js");
      openDialog("This page in a terminal", equivalents(this.equivalent()), "wide");
    };
    this.add(html`<div class="page-head">
      <h1>${parent && html`<a href=${parent[1]}>${parent[0]}</a><span aria-hidden="true">/</span>`}${title}</h1>
      ${button("As command / curl", showCommands, "quiet")}${actions}</div>`);
  }

  /** @param {Content} content */
  add(content) {
    this.root.append(html`${content}`);
  }

  /** Adds an element for content that changes. */
  region() {
    return this.root.appendChild(find(html`<div class="region"></div>`, "div"));
  }

  /**
   * Adds a region that loads and draws its data repeatedly while the tab is visible, and after each
   * change by the user. If the node fails, the last data remains, marked as old.
   * @template Data @param {() => Promise<Data>} load @param {(data: Data) => Content} draw
   */
  live(load, draw, pauseMs = REFRESH_MS) {
    const [status, region] = [this.region(), this.region()];
    /** @type {{data: Data, at: number} | null} */
    let last = null;
    let [round, timer] = [0, 0];
    const redraw = () => render(region, last && draw(last.data));
    const refresh = async () => {
      clearTimeout(timer);
      if (this.signal.aborted || (document.hidden && last)) return;
      const started = ++round;
      const outcome = await load().then(
        (data) => ({ data }),
        (error) => ({ error }),
      );
      if (started !== round || this.signal.aborted) return;
      const isOutage =
        "error" in outcome &&
        ["NO_CONNECTION", "HTTP", "UNAVAILABLE", "OVERLOADED", undefined].includes(outcome.error.code);
      if ("data" in outcome) last = { data: outcome.data, at: Date.now() };
      else if (!isOutage) last = null;
      // A refusal is not repeated automatically, because each one is written to the audit log.
      if (last || isOutage) timer = setTimeout(refresh, pauseMs);
      render(
        status,
        "error" in outcome &&
          (last ? stale(outcome.error, last.at) : failure(outcome.error, button("Try again", refresh))),
      );
      redraw();
    };
    render(region, loading());
    document.addEventListener("visibilitychange", refresh, { signal: this.signal });
    addEventListener("refresh", refresh, { signal: this.signal });
    refresh();
    return { refresh, redraw };
  }
}

/** @param {ApiError} error @param {number} at */
const stale = (error, at) =>
  html`<div role="alert">${notice("warning", html`This data is from ${time(at)}`, `${error.message} ${error.hint ?? ""}`)}</div>`;
