/**
 * Node's own `Temporal`. A node has none, so a service imports a polyfill, which prefers this one in a test.
 *
 * @module
 */

import type { Additions } from "../globals/index.js";
import { INTL } from "../globals/locale/methods.js";

const { Now, Instant, PlainDate, PlainDateTime, PlainMonthDay, PlainTime, PlainYearMonth, ZonedDateTime } = Temporal;

const FORMATS: Additions = [
  Instant,
  PlainDate,
  PlainDateTime,
  PlainMonthDay,
  PlainTime,
  PlainYearMonth,
  ZonedDateTime,
].map(({ prototype }) => [prototype, { toLocaleString: inEnglish(prototype.toLocaleString) }]);

/** What makes it behave as the polyfill on a node whose clock stands at this time. */
export function temporalAt(nowMs: number): Additions {
  const instant = () => Instant.fromEpochMilliseconds(nowMs);
  const zoned = (zone: Temporal.TimeZoneLike = "UTC") => instant().toZonedDateTimeISO(zone);
  const clock: Partial<typeof Now> = {
    instant,
    zonedDateTimeISO: zoned,
    plainDateTimeISO: (zone) => zoned(zone).toPlainDateTime(),
    plainDateISO: (zone) => zoned(zone).toPlainDate(),
    plainTimeISO: (zone) => zoned(zone).toPlainTime(),
  };
  return [[Now, clock], ...FORMATS];
}

function inEnglish(format: (locales: string, options?: Intl.DateTimeFormatOptions) => string) {
  return function (this: unknown, locales?: string | string[], options?: Intl.DateTimeFormatOptions) {
    // This refuses what a node refuses.
    new INTL.DateTimeFormat(locales, options);
    return format.call(this, "en-US", options);
  };
}
