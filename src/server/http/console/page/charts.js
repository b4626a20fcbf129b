// @ts-check
/** Four small charts of the recent load, which share a cursor. */

import { h } from "./dom.js";
import { duration, latency, number, size } from "./format.js";

/** @typedef {import("./data.js").Load} Load */
/** @typedef {(number | null)[]} Series */

const WIDTH = 240;
const HEIGHT = 64;

/**
 * @typedef {object} Chart
 * @property {string} key
 * @property {string} title
 * @property {(load: Load) => Series} main
 * @property {(load: Load) => Series} [median]
 * @property {(value: number | null | undefined) => string} show
 * @property {string} unit
 * @property {number} least the minimum top of the scale, so that a tiny load does not fill the chart
 */

/** @param {number | null | undefined} value */
const rate = (value) => number(value ?? 0);

/** @type {Chart[]} */
const CHARTS = [
  { key: "writes", title: "Writes", main: (load) => load.writes, show: rate, unit: "per second", least: 5 },
  { key: "queries", title: "Queries", main: (load) => load.queries, show: rate, unit: "per second", least: 5 },
  {
    key: "write-latency",
    title: "Write latency",
    main: (load) => load.write_p99_ms,
    median: (load) => load.write_p50_ms,
    show: latency,
    unit: "p99",
    least: 5,
  },
  {
    key: "query-latency",
    title: "Query latency",
    main: (load) => load.query_p99_ms,
    median: (load) => load.query_p50_ms,
    show: latency,
    unit: "p99",
    least: 5,
  },
];

/**
 * Returns the SVG path of a line through the values, with gaps for missing ones.
 * @param {Series} values
 * @param {number} top the value at the upper edge
 * @param {{ width: number, height: number }} box
 */
export function line(values, top, { width, height }) {
  const step = width / Math.max(1, values.length - 1);
  let path = "";
  let isDrawing = false;
  values.forEach((value, at) => {
    if (value == null) {
      isDrawing = false;
      return;
    }
    const y = height - 1 - (value / top) * (height - 3);
    path += `${isDrawing ? "L" : "M"}${(at * step).toFixed(1)} ${y.toFixed(1)}`;
    // Draw an isolated value as a dot: a very short line with round caps.
    if (!isDrawing && values[at + 1] == null) path += "h0.1";
    isDrawing = true;
  });
  return path;
}

/**
 * Returns the SVG path of the area below the line. The values must have no gaps.
 * @param {Series} values
 * @param {number} top
 * @param {{ width: number, height: number }} box
 */
const area = (values, top, box) => `${line(values, top, box)}V${box.height}H0Z`;

/**
 * @param {Load} load
 * @param {number | null} cursor the index of the selected sample, or null for the latest
 */
export function charts(load, cursor) {
  const box = { width: WIDTH, height: HEIGHT };
  const last = load.at_ms.length - 1;
  const span = duration(load.at_ms[last] - load.at_ms[0]);
  return CHARTS.map(({ key, title, main, median, show, unit, least }) => {
    const values = main(load);
    const medians = median?.(load) ?? [];
    const known = values.filter((value) => value !== null);
    const highest = Math.max(0, ...known);
    const top = Math.max(least, highest);
    const at = cursor ?? last;
    const x = (at * WIDTH) / Math.max(1, last);
    const summary = known.length
      ? `now ${show(values[last])}, lowest ${show(Math.min(...known))}, highest ${show(highest)}`
      : "nothing was measured";
    return h(
      "figure.chart",
      { "data-key": key },
      h("figcaption", {}, title),
      h("p.value", {}, h("b", {}, show(values[at])), " ", h("span", {}, unit)),
      h(
        "p.median",
        {},
        median ? h("span", {}, h("i", { "aria-hidden": "true" }), `median ${show(medians[at])}`) : null,
      ),
      h(
        "svg",
        {
          viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
          preserveAspectRatio: "none",
          role: "img",
          "aria-label": `${title} over the last ${span}: ${summary}`,
        },
        median ? h("path.dashed", { d: line(medians, top, box) }) : h("path.area", { d: area(values, top, box) }),
        h("path.line", { d: line(values, top, box) }),
        cursor === null ? null : h("line.cursor", { x1: x, x2: x, y1: 0, y2: HEIGHT }),
      ),
      h(
        "p.scale",
        { "aria-hidden": "true" },
        h("span", {}, `${span} ago`),
        h("span", {}, known.length ? `highest ${show(highest)}` : "nothing yet"),
      ),
    );
  });
}

/**
 * Draws a small line without axes or labels, to show next to a number.
 * @param {number[]} values
 */
export function sparkline(values) {
  const box = { width: 80, height: 20 };
  const top = Math.max(5, ...values);
  return h(
    "svg.spark",
    { viewBox: `0 0 ${box.width} ${box.height}`, preserveAspectRatio: "none", "aria-hidden": "true" },
    h("path.line", { d: line(values, top, box) }),
  );
}

/**
 * Draws a bar that is filled to this percentage.
 * @param {number} percent
 */
export function bar(percent) {
  return h(
    "svg.track",
    { viewBox: "0 0 100 4", preserveAspectRatio: "none", "aria-hidden": "true" },
    h("line.whole", { x1: 0, x2: 100, y1: 2, y2: 2 }),
    percent === 0 ? null : h("line.part", { x1: 0, x2: percent, y1: 2, y2: 2 }),
  );
}

/**
 * Shows how much of a limit is used, in words and as a bar. Both are in bytes.
 * @param {number} used
 * @param {number} limit
 */
export const fullness = (used, limit) => [
  `${size(used)} of ${size(limit)}`,
  h("span.fullness", {}, bar(Math.min(100, (100 * used) / Math.max(1, limit)))),
];
