/**
 * Adds the web APIs that pure packages expect. A bundle runs this before any other code.
 *
 * @module
 */

import { ADDITIONS, define } from "../globals/index.js";
import { ASCII_RANKS, localeCompare } from "../globals/locale/collation.js";
import { explain } from "./explain.js";
import { format } from "./inspect.js";
import { engine, type LogLevel } from "./native.js";

/** The clock stands still during a call, and nothing is counted beyond it. */
const SILENT = "clear count countReset groupEnd profile profileEnd time timeEnd timeLog timeStamp".split(" ");

const logAt =
  (level: LogLevel) =>
  (...values: unknown[]) =>
    engine.log(level, format(values));

const console = {
  debug: logAt("debug"),
  trace: logAt("debug"),
  log: logAt("info"),
  info: logAt("info"),
  dir: logAt("info"),
  dirxml: logAt("info"),
  table: logAt("info"),
  warn: logAt("warn"),
  error: logAt("error"),
  group: logAt("info"),
  groupCollapsed: logAt("info"),
  ...Object.fromEntries(SILENT.map((it) => [it, () => {}])),
  assert(isTrue: unknown, ...values: unknown[]) {
    if (!isTrue) engine.log("error", `Assertion failed ${format(values)}`);
  },
};

Object.assign(globalThis, { console });
for (const [owner, properties] of ADDITIONS) {
  for (const [name, value] of Object.entries(properties)) define(owner, name, value);
}
const ranks = Uint8Array.from(ASCII_RANKS, (rank) => rank ?? 0);
define(String.prototype, "localeCompare", engine.accelerateCollation?.(ranks, localeCompare) ?? localeCompare);
engine.zones = () => engine.build.zones;
engine.handlers.explain = explain;
// The author's frames can lie below those of the SDK and of packages.
Error.stackTraceLimit = 40;
