// Saves records as JSON Lines, which `duramen produce --format records` reads.

import { api } from "./page.js";

/** The browser holds the whole file in memory. */
const CHARS_MAX = 256_000_000;

/** Loads the rest of each record that was cut. @param {import("./page.js").Page} page @param {import("./types").LogRecord[]} records */
export async function exportRecords(page, records) {
  const lines = [];
  let chars = 0;
  for (const listed of records) {
    const path = api(["topics", listed.topic, "partitions", listed.partition, "records", listed.offset]);
    const record = listed.truncated ? await page.get(path) : listed;
    const line = `${JSON.stringify({ ...record, truncated: undefined, value_bytes: undefined })}\n`;
    chars += line.length;
    if (chars > CHARS_MAX) throw new Error("these records are too large for the browser; use duramen consume --json");
    lines.push(line);
  }
  const href = URL.createObjectURL(new Blob(lines, { type: "application/x-ndjson" }));
  Object.assign(document.createElement("a"), { href, download: `${records[0].topic}.jsonl` }).click();
  URL.revokeObjectURL(href);
}
