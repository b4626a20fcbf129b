/**
 * `Intl.DateTimeFormat` for en-US, through which luxon, date-fns-tz and Temporal learn the offsets of time zones.
 *
 * @module
 */

import { checkLocale, type Locales } from "./arguments.js";
import { type Field, type Options, type Pattern, patternOf, resolve, type Subject } from "./date-patterns.js";
import { findZone, type Offset, offsetAt, type Zone } from "./zones.js";

const LOCALES = /^en(-US)?(?:-u-hc-(h12|h23))?$/i;

const WEEKDAYS = "Sunday Monday Tuesday Wednesday Thursday Friday Saturday".split(" ");
const MONTHS = "January February March April May June July August September October November December".split(" ");
const ERAS = { long: ["Before Christ", "Anno Domini"], short: ["BC", "AD"], narrow: ["B", "A"] };

/** The abbreviations that en-US uses, with their offsets in hours. Elsewhere the same letters mean other zones. */
const ABBREVIATIONS: Record<string, number> = {
  ...{ UTC: 0, GMT: 0, AST: -4, ADT: -3, EST: -5, EDT: -4, CST: -6, CDT: -5, MST: -7, MDT: -6 },
  ...{ PST: -8, PDT: -7, AKST: -9, AKDT: -8, HST: -10 },
};

/** The length of 400 years, after which the calendar repeats. */
const CYCLE_MS = 146_097 * 86_400_000;

export class DateTimeFormat {
  readonly #options: Options;
  readonly #pattern: Pattern;
  readonly #zoneName: string;
  readonly #zone: Zone;

  constructor(locales?: Locales, options: Options = {}, subject: Subject = "any") {
    const hourCycle = checkLocale("a date format", locales, LOCALES)?.[2]?.toLowerCase() as Options["hourCycle"];
    const { name, zone } = findZone(options.timeZone === undefined ? "UTC" : String(options.timeZone));
    this.#options = resolve(options, subject, hourCycle);
    this.#pattern = patternOf(this.#options);
    this.#zoneName = name;
    this.#zone = zone;
  }

  /** The standard binds this function to its format. */
  get format(): (date?: Date | number) => string {
    return (date) => this.formatToParts(date).reduce((text, { value }) => text + value, "");
  }

  formatToParts(date: Date | number = Date.now()): { type: Field | "literal"; value: string }[] {
    const ms = new Date(+date).getTime();
    if (Number.isNaN(ms)) throw new RangeError("Invalid time value");
    const offset = offsetAt(this.#zone, ms);
    // At the ends of its range, a date has no room for the offset.
    const cycles = Math.sign(ms);
    const local = new Date(ms - cycles * CYCLE_MS + offset[0] * 1000);
    const year = local.getUTCFullYear() + cycles * 400;

    const parts: { type: Field | "literal"; value: string }[] = [];
    for (const { before, field } of this.#pattern) {
      if (before) parts.push({ type: "literal", value: before });
      parts.push({ type: field, value: show(field, this.#options, local, year, offset) });
    }
    return parts;
  }

  resolvedOptions(): Options & { locale: string } {
    const { hourCycle, ...fields } = this.#options;
    const clock = fields.hour && { hourCycle, hour12: hourCycle === "h12" };
    const timeZone = this.#zoneName;
    return { locale: "en-US", calendar: "gregory", numberingSystem: "latn", timeZone, ...clock, ...fields };
  }
}

function show(field: Field, options: Options, local: Date, year: number, offset: Offset): string {
  switch (field) {
    case "weekday":
      return named(WEEKDAYS[local.getUTCDay()], options.weekday);
    case "era":
      return ERAS[options.era ?? "short"][Number(year > 0)] ?? "";
    case "year":
      return numbered(year > 0 ? year : 1 - year, options.year);
    case "month":
      if (options.month === "numeric" || options.month === "2-digit") {
        return numbered(local.getUTCMonth() + 1, options.month);
      }
      return named(MONTHS[local.getUTCMonth()], options.month);
    case "day":
      return numbered(local.getUTCDate(), options.day);
    case "hour":
      if (options.hourCycle === "h23") return numbered(local.getUTCHours());
      return numbered(local.getUTCHours() % 12 || 12, options.hour);
    case "minute":
      return numbered(local.getUTCMinutes());
    case "second":
      return numbered(local.getUTCSeconds());
    case "fractionalSecond":
      return String(1000 + local.getUTCMilliseconds()).slice(1, 1 + (options.fractionalSecondDigits ?? 3));
    case "dayPeriod":
      return local.getUTCHours() < 12 ? "AM" : "PM";
    case "timeZoneName":
      return zoneName(offset, options.timeZoneName);
  }
}

function named(name = "", width: string | undefined): string {
  return width === "long" ? name : name.slice(0, width === "short" ? 3 : 1);
}

function numbered(number: number, width = "2-digit"): string {
  return width === "numeric" ? `${number}` : `${100 + (number % 100)}`.slice(1);
}

function zoneName({ 0: offset, 1: abbreviation }: Offset, style: Options["timeZoneName"]): string {
  if (style === "short" && ABBREVIATIONS[abbreviation] === offset / 3600) return abbreviation;
  const isLong = style === "longOffset";
  const seconds = Math.abs(offset);
  let name = `GMT${offset < 0 ? "-" : "+"}${numbered(Math.floor(seconds / 3600), isLong ? "2-digit" : "numeric")}`;
  if (isLong || seconds % 3600 > 0) name += `:${numbered(Math.floor(seconds / 60) % 60)}`;
  return seconds % 60 > 0 ? `${name}:${numbered(seconds % 60)}` : name;
}
