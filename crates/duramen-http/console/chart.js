// The element `time-chart`: draws time series as SVG, or shows them as a table.

import { find, html, render, svg } from "./html.js";
import { clock, time } from "./view.js";

/** A time and a value; null is a missing sample. @typedef {[number, number | null]} Point */
/** @typedef {{name: string, points: Point[]}} Series */
/** @typedef {{title: string, series: Series[], format: (value: number) => string, isDuration?: boolean}} Chart */

const HOUR_MS = 3_600_000;
/** A young cluster gets a shorter axis, so that its few samples are readable. */
const SPAN_MS_MIN = 120_000;
/** Samples are 10 s apart. A longer distance means that some are missing. */
const GAP_MS = 25_000;
const HEIGHT = 150;
const MARGIN = { left: 66, right: 10, top: 8, bottom: 22 };
/** The style sheet has this many colors for lines. */
const COLORS = 6;
const TIME_STEPS_MS = [
  1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, 86_400,
].map((s) => s * 1000);

/** Returns round values from 0 to at least `most`. @param {number} most @param {boolean} [isDuration] */
export function ticks(most, isDuration) {
  const rough = (most > 0 ? most : 1) / 4;
  const unit = isDuration && rough > 86_400_000 ? 86_400_000 : 1;
  const power = unit * 10 ** Math.floor(Math.log10(rough / unit));
  const decimal = [1, 2, 5, 10].map((factor) => factor * power);
  const steps = isDuration && rough > 1000 && unit === 1 ? TIME_STEPS_MS : decimal;
  const step = most > 0 ? (steps.find((it) => it >= rough) ?? rough) : 1;
  return Array.from({ length: Math.max(1, Math.ceil(most / step)) + 1 }, (_, index) => index * step);
}

/** Splits points into the runs between gaps. @param {Point[]} points */
export function runs(points) {
  /** @type {[number, number][][]} */
  const all = [];
  let previous = -Infinity;
  for (const [at, value] of points) {
    if (value != null && at - previous > GAP_MS) all.push([]);
    if (value != null) all[all.length - 1].push([at, value]);
    previous = value == null ? -Infinity : at;
  }
  return all;
}

/** Returns the value of the sample that is nearest to a time, unless the time is in a gap. @param {Series} series @param {number} at */
function valueAt({ points }, at) {
  const near = points.filter((point) => Math.abs(point[0] - at) < GAP_MS / 2);
  return near.sort((a, b) => Math.abs(a[0] - at) - Math.abs(b[0] - at))[0]?.[1] ?? null;
}

class TimeChart extends HTMLElement {
  /** @type {Chart} */
  #chart = { title: "", series: [], format: String };
  /** The times that the cursor can select. @type {number[]} */
  #times = [];
  /** @type {number | null} */
  #cursor = null;
  #isTable = false;
  #observer = new ResizeObserver(() => requestAnimationFrame(this.#draw));

  /** @param {Chart} chart */
  set chart(chart) {
    this.#chart = chart;
    const all = chart.series.flatMap(({ points }) => points.map(([at]) => at)).sort((a, b) => b - a);
    // Nodes take their samples at different moments. One time stands for each round.
    this.#times = [];
    for (const at of all) if (!(this.#times[0] - at < 9000)) this.#times.unshift(at);
    this.#draw();
  }

  connectedCallback() {
    this.#observer.observe(this);
    addEventListener("zonechange", this.#draw);
    this.#draw();
  }

  disconnectedCallback() {
    this.#observer.disconnect();
    removeEventListener("zonechange", this.#draw);
  }

  #draw = () => {
    if (!this.isConnected) return;
    const { title, series } = this.#chart;
    const at = this.#cursor ?? this.#times.at(-1) ?? 0;
    const toggle = () => {
      this.#isTable = !this.#isTable;
      this.#draw();
    };
    const entry = (/** @type {Series} */ one, /** @type {number} */ index) =>
      html`<li><i class="swatch ${`line-${index % COLORS}`}"></i>${one.name} <b>${this.#show(valueAt(one, at))}</b></li>`;
    const hasValues = series.some(({ points }) => points.some(([, value]) => value != null));
    const empty = html`<p class="no-samples">No samples yet. Nodes take one every 10 seconds.</p>`;
    render(
      this,
      html`
      <div class="chart-head">
        <strong>${title}</strong>
        <span class="muted">${this.#cursor == null ? "" : clock(this.#cursor, true)}</span>
        <button class="quiet small" aria-label="${title} as a ${this.#isTable ? "chart" : "table"}" @click=${toggle}>${this.#isTable ? "Chart" : "Table"}</button>
      </div>
      ${!hasValues ? empty : this.#isTable ? this.#table() : this.#plot()}
      <ul class="legend" aria-live=${this.#cursor == null ? "off" : "polite"}>${hasValues && series.map(entry)}</ul>`,
    );
  };

  /** @param {number | null} value */
  #show(value) {
    return value == null ? "–" : this.#chart.format(value);
  }

  #table() {
    const { title, series } = this.#chart;
    const row = (/** @type {number} */ at) =>
      html`<tr><td>${time(at)}</td>${series.map((one) => html`<td class="number">${this.#show(valueAt(one, at))}</td>`)}</tr>`;
    return html`<div class="chart-table" tabindex="0" role="group" aria-label=${title}><table>
      <thead><tr><th>Time</th>${series.map(({ name }) => html`<th class="number">${name}</th>`)}</tr></thead>
      <tbody>${[...this.#times].reverse().map(row)}</tbody></table></div>`;
  }

  #plot() {
    const { title, series, format, isDuration } = this.#chart;
    const style = getComputedStyle(this);
    const width = Math.max(200, this.clientWidth - parseFloat(style.paddingLeft) - parseFloat(style.paddingRight));
    const [right, bottom] = [width - MARGIN.right, HEIGHT - MARGIN.bottom];
    const end = this.#times[this.#times.length - 1];
    const span = Math.min(HOUR_MS, Math.max(SPAN_MS_MIN, end - this.#times[0]));
    const most = Math.max(...series.map(({ points }) => Math.max(0, ...points.map(([, value]) => value ?? 0))));
    const levels = ticks(most, isDuration);
    const x = (/** @type {number} */ at) => Math.max(MARGIN.left, right - ((end - at) / span) * (right - MARGIN.left));
    const y = (/** @type {number} */ value) => bottom - (value / levels[levels.length - 1]) * (bottom - MARGIN.top);
    const step = TIME_STEPS_MS.find((it) => it >= 60_000 && (it / span) * (right - MARGIN.left) >= 56) ?? HOUR_MS;
    const minutes = [];
    for (let at = Math.ceil((end - span) / step) * step; x(at) < right - 8; at += step) minutes.push(at);

    const line = (/** @type {Series} */ one, /** @type {number} */ index) => {
      const parts = runs(one.points);
      // The final `h0` makes a single sample visible as a dot.
      const paths = parts.map(
        (run) => `M${run.map(([at, value]) => `${x(at).toFixed(1)} ${y(value).toFixed(1)}`).join("L")}h0`,
      );
      const area = parts.map((run, at) => `${paths[at]}V${bottom}H${x(run[0][0])}Z`).join("");
      const selected = this.#cursor == null ? null : valueAt(one, this.#cursor);
      return svg`<g class=${`line-${index % COLORS}`}>${series.length === 1 && svg`<path class="area" d=${area} />`}<path class="line" d=${paths.join("")} />
        ${selected != null && svg`<circle cx=${x(this.#cursor ?? 0)} cy=${y(selected)} r="3" />`}</g>`;
    };
    const point = (/** @type {PointerEvent} */ event) => {
      const left = event.clientX - find(this, ".plot").getBoundingClientRect().left;
      this.#select(this.#times.reduce((a, b) => (Math.abs(x(a) - left) < Math.abs(x(b) - left) ? a : b)));
    };
    return html`<div class="plot" tabindex="0" role="img" aria-label="${title}. The arrow keys select a time."
        @pointermove=${point} @pointerleave=${() => this.#select(null)} @blur=${() => this.#select(null)} @keydown=${this.#step}>
      <svg width=${width} height=${HEIGHT}>
        ${levels.map(
          (level) => svg`<path class="grid" d=${`M${MARGIN.left} ${Math.round(y(level)) + 0.5}H${right}`} />
          <text x=${MARGIN.left - 8} y=${y(level) + 4} text-anchor="end">${level ? format(level) : 0}</text>`,
        )}
        ${minutes.map((at) => svg`<text x=${x(at)} y=${HEIGHT - 5} text-anchor="middle">${clock(at)}</text>`)}
        ${series.map(line)}
        ${this.#cursor != null && svg`<path class="cursor" d=${`M${x(this.#cursor)} ${MARGIN.top}V${bottom}`} />`}
      </svg></div>`;
  }

  /** @param {KeyboardEvent} event */
  #step = (event) => {
    const move = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!move) return;
    event.preventDefault();
    const index = this.#times.findLastIndex((at) => at <= (this.#cursor ?? Infinity));
    this.#select(this.#times[index + move] ?? this.#cursor);
  };

  /** @param {number | null} at */
  #select(at) {
    if (at === this.#cursor) return;
    this.#cursor = at;
    this.#draw();
  }
}

customElements.define("time-chart", TimeChart);

/** Returns a grid of charts. @param {Chart[]} all */
export const charts = (all) =>
  html`<div class="charts">${all.map((one) => html`<time-chart .chart=${one}></time-chart>`)}</div>`;

/** Converts a column of the API's history to a series. @param {string} name @param {import("./types").History} history @param {(number | null)[]} values @returns {Series} */
export function toSeries(name, { start, step_ms: stepMs }, values) {
  /** @type {Point[]} */
  const points = values.map((value, index) => [start + index * stepMs, value]);
  const first = values.findIndex((value) => value != null);
  // The newest step may still be incomplete.
  return { name, points: first < 0 ? [] : points.slice(first, values.at(-1) == null ? -1 : undefined) };
}
