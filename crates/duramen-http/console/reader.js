// Reads the records of a topic as a stream, and resumes where the node has stopped.

import { ApiError, api, respond } from "./page.js";

/** @typedef {import("./types").LogRecord} LogRecord */

/** Records that are kept in memory, each with up to 4 KiB of its value. Older ones are discarded. */
export const RECORDS_MAX = 10_000;
/** Records that a tail keeps. The node sends no more than these at a time, and counts the others. */
export const TAIL_RECORDS = 100;

/** Yields the parsed lines of each chunk of a response. @param {Response} response @returns {AsyncGenerator<unknown[]>} */
export async function* jsonLines(response) {
  const chunks = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk; !(chunk = await chunks.read()).done;) {
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop() ?? "";
    yield lines.filter(Boolean).map((line) => JSON.parse(line));
  }
}

/** One search or tail. It may take several requests. */
export class Reader {
  /** @type {LogRecord[]} */
  records = [];
  /** Totals of all requests. */
  totals = { examined: 0, matched: 0, skipped: 0 };
  /** Records after the position, if known. @type {number | null} */
  remaining = null;
  /** Further offsets that wait for an open transaction. */
  heldBack = 0;
  /** The partitions that a tail cannot read at the moment. @type {number[]} */
  unavailable = [];
  /** "reading", "paused", or the reason why the node stopped: "end", "limit", "time" or "error". */
  state = "paused";
  /** @type {unknown} */
  error = null;
  /** @type {string | null} */
  #position = null;
  #request = new AbortController();

  /**
   * @param {string} topic
   * @param {import("./view.js").Parameters} start Applies to the first request only.
   * @param {import("./view.js").Parameters} parameters
   * @param {() => void} changed
   */
  constructor(topic, start, parameters, changed) {
    this.topic = topic;
    this.start = start;
    this.parameters = parameters;
    this.changed = changed;
  }

  get isTail() {
    return Boolean(this.parameters.follow);
  }

  /** Starts or continues reading. */
  async resume() {
    this.#request.abort();
    const { signal } = (this.#request = new AbortController());
    const from = this.#position ? { position: this.#position } : this.start;
    const path = api(["topics", this.topic, "records"], {
      ...from,
      ...this.parameters,
      sample: this.isTail && TAIL_RECORDS,
    });
    this.#enter("reading");
    try {
      await this.#receive(await respond({ path }, signal), signal);
    } catch (error) {
      if (!signal.aborted)
        this.#enter("error", error instanceof ApiError ? error : new Error("the connection to the node was lost"));
    }
  }

  /** Closes the connection. */
  pause() {
    this.#request.abort();
    if (this.state === "reading") this.#enter("paused");
  }

  /** @param {Response} response @param {AbortSignal} signal */
  async #receive(response, signal) {
    const before = this.totals;
    /** Records count only once a position follows them, so that a resumed read repeats none. @type {LogRecord[]} */
    const pending = [];
    for await (const lines of jsonLines(response)) {
      if (signal.aborted) return;
      for (const line of /** @type {import("./types").Line[]} */ (lines)) {
        if ("offset" in line) {
          pending.push(line);
          continue;
        }
        const progress = "end" in line ? line.end : line.progress;
        const { examined, matched, skipped, remaining, held_back, position } = progress;
        this.records = [...this.records, ...pending.splice(0)].slice(this.isTail ? -TAIL_RECORDS : -RECORDS_MAX);
        this.totals = {
          examined: before.examined + examined,
          matched: before.matched + matched,
          skipped: before.skipped + skipped,
        };
        [this.remaining, this.heldBack, this.#position] = [remaining, held_back, position];
        // During an upgrade, a proxy may pass the request to a node without this field.
        this.unavailable = progress.unavailable ?? [];
        if ("end" in line) return this.#enter(line.end.reason, line.end.error && new ApiError(line.end.error));
        this.changed();
      }
    }
    throw new Error("the stream has no last line");
  }

  /** @param {string} state @param {unknown} [error] */
  #enter(state, error = null) {
    [this.state, this.error] = [state, error];
    this.unavailable = [];
    this.changed();
  }
}
