/** Evaluates the expressions of corpus.txt. It has their packages, and mentions what the bundler must add for them. */

import { TZDate } from "@date-fns/tz";
import { formatInTimeZone, fromZonedTime } from "date-fns-tz";
import { DateTime } from "luxon";
import { Temporal } from "temporal-polyfill";
import { z } from "zod";
import { query, t } from "zraft-service";

export { check } from "./tables.js";

const scope = { DateTime, formatInTimeZone, fromZonedTime, Temporal, TZDate, z, loaded: new Date(2026, 2, 1) };

export const evaluate = query({ callers: "users", args: { source: t.string }, returns: t.string }, ({ source }) => {
  const value = new Function(...Object.keys(scope), `"use strict"; return ${source};`)(...Object.values(scope));
  return JSON.stringify(value, withoutLoss) ?? "undefined";
});

function withoutLoss(_: string, value: unknown): unknown {
  if (typeof value === "bigint") return `${value}n`;
  if (Object.is(value, -0)) return "-0";
  if (value === undefined || (typeof value === "number" && !Number.isFinite(value))) return String(value);
  return value instanceof Map || value instanceof Set || value instanceof Uint8Array ? [...value] : value;
}
