/**
 * The clock and the time zone of a node.
 *
 * @module
 */

import process from "node:process";
import { declarations } from "../declarations.js";
import type { Additions } from "../globals/index.js";
import { parseDate } from "./date-parser.js";

const { toString: dateAndTime, toTimeString: time } = Date.prototype;

/** Node.js appends the name of the zone, in the language of the machine. */
const withoutZoneName = (show: () => string) =>
  function (this: Date) {
    return show.call(this).replace(/ \(.*/, "");
  };

const METHODS = { toString: withoutZoneName(dateAndTime), toTimeString: withoutZoneName(time) };

/** What makes `Date` behave as on a node whose clock stands at this time. */
export function datesAt(nowMs: number): Additions {
  const real = Date;
  const standing = new Proxy(real, {
    construct(target, args, subclass) {
      const isText = args.length === 1 && typeof args[0] === "string";
      return Reflect.construct(target, args.length === 0 ? [nowMs] : isText ? [parseDate(args[0])] : args, subclass);
    },
    apply: () => new real(nowMs).toString(),
    get: (target, name) => (name === "now" ? () => nowMs : name === "parse" ? parseDate : Reflect.get(target, name)),
  });
  return [
    [globalThis, { Date: standing, performance: { now: () => nowMs, timeOrigin: 0 } }],
    [real.prototype, METHODS],
  ];
}

/** Moves the whole process to UTC, because the top level of a service can create dates too. */
export function useUtc(): void {
  if (!isUtc() && declarations.tables.length > 0) {
    process.emitWarning("the service has loaded in the local time zone: import zraft-service/testing before it");
  }
  process.env.TZ = "UTC";
  if (!isUtc()) process.emitWarning("a worker thread keeps the local time zone: run the tests with TZ=UTC");
}

/** Runs code in UTC, even if the test has chosen another zone since. */
export function inUtc<T>(run: () => T): T {
  const zone = process.env.TZ;
  if (zone === "UTC") return run();
  process.env.TZ = "UTC";
  try {
    return run();
  } finally {
    if (zone === undefined) delete process.env.TZ;
    else process.env.TZ = zone;
  }
}

function isUtc(): boolean {
  return [0, 6].every((month) => new Date(2026, month).getTimezoneOffset() === 0);
}
