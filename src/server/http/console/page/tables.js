// @ts-check
/** Tables: the functions of a service, its rows and its timers. */

import { h } from "./dom.js";
import { number, time } from "./format.js";
import { conditionIcon } from "./icons.js";

/** @typedef {import("./data.js").FunctionView} FunctionView */
/** @typedef {import("./dom.js").Child} Child */
/** @typedef {{ title: string, isNumber?: boolean }} Column */

/** Longer values are cut off, and further fields left out. `zraft data` shows everything. */
const MAX_CELL_LENGTH = 200;
const MAX_FIELDS = 30;

/**
 * A table that scrolls sideways on a narrow screen. The first cell of a row is its heading.
 * @param {string} label
 * @param {Column[]} columns
 * @param {(Child | Child[])[][]} rows
 */
function table(label, columns, rows) {
  const align = (/** @type {number} */ at) => (columns[at].isNumber ? ".number" : "");
  const head = columns.map(({ title }, at) => h(`th${align(at)}`, { scope: "col" }, title));
  const body = rows.map((cells) =>
    h(
      "tr",
      {},
      cells.map((cell, at) => (at === 0 ? h("th", { scope: "row" }, cell) : h(`td${align(at)}`, {}, cell))),
    ),
  );
  return h(
    "div.scrolls",
    { role: "group", "aria-label": label, tabindex: 0 },
    h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)),
  );
}

/** @param {number} ms */
const brief = (ms) => (ms < 1 ? `${number(ms * 1000)} µs` : `${number(ms)} ms`);

/**
 * Lists the functions that have been called, and those that the outline adds.
 * @param {FunctionView[]} called
 * @param {import("./inspection.js").Outline["functions"]} declared
 */
export function functionTable(called, declared) {
  const rules = new Map(Object.entries(declared));
  const isDescribed = [...rules.values()].some((rule) => rule !== null);
  const uncalled = [...rules.keys()].filter((name) => !called.some((usage) => usage.name === name));
  if (called.length + uncalled.length === 0) return h("p.note", {}, "No function has been called yet.");
  const callers = (/** @type {string} */ name) => (isDescribed ? [rules.get(name)?.callers ?? "the host"] : []);
  const rows = called.map((usage) => [
    h("span.function", {}, h("code", {}, usage.name), usage.is_failing && conditionIcon("degraded", "Failing")),
    usage.kind,
    ...callers(usage.name),
    number(usage.calls),
    number(usage.errors),
    usage.failures > 0 ? h("b.failed", {}, number(usage.failures)) : "0",
    brief(usage.mean_ms),
    usage.p99_bound_ms === null ? "> 1 s" : `< ${brief(usage.p99_bound_ms)}`,
    number(usage.fuel_per_call),
  ]);
  const figures = ["Calls", "Errors", "Failures", "Mean", "p99", "Fuel per call"];
  const idle = uncalled.map((name) => [
    h("code", {}, name),
    rules.get(name)?.kind ?? "",
    ...callers(name),
    ...figures.map((_, at) => h("span.note", {}, at === 0 ? "0" : "–")),
  ]);
  const columns = [
    ...["Function", "Kind", ...(isDescribed ? ["For"] : [])].map((title) => ({ title })),
    ...figures.map((title) => ({ title, isNumber: true })),
  ];
  return table("Functions", columns, [...rows, ...idle]);
}

/** @param {unknown} value */
function cell(value) {
  if (value === undefined) return "";
  const text = typeof value === "string" ? value : JSON.stringify(value);
  return h("code.value", {}, text.length > MAX_CELL_LENGTH ? `${text.slice(0, MAX_CELL_LENGTH)}…` : text);
}

/**
 * The fields of a row. One that is not a record has a single field.
 * @param {Record<string, unknown>} item
 * @returns {Map<string, unknown>}
 */
function fieldsOf({ row, raw_value: raw }) {
  if (raw !== undefined) return new Map([["Bytes in base64", raw]]);
  const isRecord = typeof row === "object" && row !== null && !Array.isArray(row);
  return new Map(isRecord ? Object.entries(row) : [["Value", row]]);
}

/** @param {unknown} ms */
const moment = (ms) => (typeof ms === "number" && !Number.isNaN(new Date(ms).getTime()) ? time(ms) : "never");

/**
 * @param {string} name
 * @param {Record<string, unknown>[]} items
 */
export function rowTable(name, items) {
  const rows = items.map(fieldsOf);
  const fields = [...new Set(rows.flatMap((row) => [...row.keys()]))].slice(0, MAX_FIELDS);
  const hasLifetimes = items.some((item) => "expires_ms" in item || "session" in item);
  const lifetime = (/** @type {Record<string, unknown>} */ item) =>
    "session" in item ? `with session ${item.session}` : moment(item.expires_ms);
  const columns = [
    { title: "Key" },
    ...fields.map((title) => ({ title, isNumber: rows.every((row) => typeof row.get(title) === "number") })),
    ...(hasLifetimes ? [{ title: "Expires" }] : []),
  ];
  return table(
    `Rows of ${name}`,
    columns,
    items.map((item, at) => [
      cell(item.raw_key ?? item.key_base64 ?? item.key),
      ...fields.map((field) => cell(rows[at].get(field))),
      ...(hasLifetimes ? [lifetime(item)] : []),
    ]),
  );
}

/** @param {Record<string, unknown>[]} items */
export const timerTable = (items) =>
  table(
    "Timers",
    ["Timer", "Due", "Data"].map((title) => ({ title })),
    items.map((item) => [cell(item.timer), moment(item.at_ms), cell(item.raw_data ?? item.data)]),
  );
