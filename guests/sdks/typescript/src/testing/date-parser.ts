/**
 * `Date.parse` as QuickJS has it, in `js_Date_parse`. The standard defines one format, and engines differ on all others.
 *
 * @module
 */

/** The offset is in minutes. */
type Fields = Record<"year" | "month" | "day" | "hour" | "minute" | "second" | "ms" | "offset", number>;

const START: Fields = { year: 2001, month: 1, day: 1, hour: 0, minute: 0, second: 0, ms: 0, offset: 0 };
const MAX_LENGTH = 127;

const ISO =
  /^(?!-0{6})([+-]\d{6}|\d{4})(?:-(?!00)(\d\d)(?:-(?!00)(\d\d)|(?!-))|(?!-))(?:T(\d\d):(\d\d)(?::(\d\d)(?:[.,](\d{1,9}))?)?)?(Z|[+-]\d\d:?\d\d|[+-]\d\d)?$/;
const BROKEN_ISO = /^([+-]\d{6}|\d{4})(-(?!00)\d\d){0,2}T(?!\d\d:\d\d)/;

const MONTHS = "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC".split(" ");
const MONTH = new RegExp(`^(${MONTHS.join("|")})[^\\d /(-]*`);

/** Offsets in hours. */
const ZONES: Record<string, number> = {
  ...{ GMT: 0, UTC: 0, UT: 0, Z: 0, EDT: -4, EST: -5, CDT: -5, CST: -6, MDT: -6, MST: -7, PDT: -7, PST: -8 },
  ...{ WET: 0, WEST: 1, CET: 1, CEST: 2, EET: 2, EEST: 3 },
};
const ZONE = new RegExp(`^(${Object.keys(ZONES).join("|")})`);

export function parseDate(given: unknown): number {
  const text = `${given}`
    .slice(0, MAX_LENGTH)
    .replace(/(?![\u2028\u2029])\s/g, " ")
    .replace(/\u2212/g, "-");
  const fields = BROKEN_ISO.test(text) ? undefined : (readIso(text) ?? readOther(text));
  if (!fields) return Number.NaN;

  const { year, month, day, hour, minute, second, ms, offset } = fields;
  const isInDay = hour === 24 ? minute + second + ms === 0 : hour < 24 && minute < 60 && second < 60;
  if (!isInDay || month > 12 || day > 31) return Number.NaN;
  const midnight = new Date(0).setUTCFullYear(year, month - 1, day);
  return new Date(midnight).setUTCHours(hour, minute, second, ms) - offset * 60_000;
}

function readIso(text: string): Fields | undefined {
  const [, year, month = 1, day = 1, hour, minute, second, fraction, zone = "+0"] = ISO.exec(text) ?? [];
  const offset = offsetOf(zone === "Z" ? "+0" : zone);
  if (year === undefined || offset === undefined) return undefined;
  return { year: +year, month: +month, day: +day, ...timeOf(hour, minute, second, fraction), offset };
}

function readOther(text: string): Fields | undefined {
  const fields = { ...START };
  const numbers: number[] = [];
  let [hasYear, hasMonth, hasTime] = [false, false, false];
  let rest = text.replace(/[a-z]+/g, (word) => word.toUpperCase());
  let found: string[] = [];
  const take = (pattern: RegExp) => {
    found = pattern.exec(rest) ?? [];
    rest = rest.slice(found[0]?.length ?? 0);
    return found.length > 0;
  };

  while (take(/^ */) && rest !== "") {
    const zone = hasTime ? /^[+-](\d{1,2}:\d\d|\d{1,2}(?![\d:])|\d{3,9}(?!\d))/.exec(rest)?.[0] : undefined;
    const offset = zone === undefined ? undefined : offsetOf(zone);
    if (offset !== undefined) {
      fields.offset = offset;
      rest = rest.slice(zone?.length);
    } else if (take(/^[+-](\d*)/)) {
      if (/^-0+$/.test(found[0] ?? "")) return undefined;
      if (found[1]) [fields.year, hasYear] = [Number(found[0]), true];
    } else if (/^\d+:/.test(rest)) {
      if (!take(/^(\d+):(\d\d?)(?::(\d\d?)(?:[.,](\d{1,9}))?|(?= |$))/)) return undefined;
      Object.assign(fields, timeOf(found[1], found[2], found[3], found[4]));
      hasTime = true;
    } else if (take(/^\d+/)) {
      const [number, isLong] = [Number(found[0]), String(found[0]).length > 2];
      if (isLong || number < 1 || number > 31) [fields.year, hasYear] = [isLong ? number : fullYear(number), true];
      else numbers.push(number);
    } else if (take(MONTH)) {
      [fields.month, hasMonth] = [MONTHS.indexOf(found[1] ?? "") + 1, true];
    } else if (hasTime && take(/^[AP]M/)) {
      if (fields.hour > 12) return undefined;
      fields.hour = (fields.hour % 12) + (found[0] === "PM" ? 12 : 0);
      continue;
    } else if (take(ZONE)) {
      fields.offset = (ZONES[found[0] ?? ""] ?? 0) * 60;
      continue;
    } else if (!take(/^\((?:[^()]|\([^()]*\))*\)/)) {
      // Other words can only come before the date.
      if (hasYear || hasMonth || hasTime || numbers.length > 0 || !take(/^(?![()])[^ /(-]*/)) return undefined;
    }
    take(/^[-/.,]*/);
  }

  const [first, second, third] = numbers;
  if (numbers.length + Number(hasYear) + Number(hasMonth) > 3) return undefined;
  if (first === undefined) return hasYear ? fields : undefined;
  if (second === undefined) return { ...fields, [hasMonth ? "day" : "month"]: first };
  if (hasMonth) return { ...fields, day: first, year: fullYear(second) };
  return { ...fields, month: first, day: second, ...(third !== undefined && { year: fullYear(third) }) };
}

function timeOf(hour = "0", minute = "0", second = "0", fraction = "") {
  return { hour: +hour, minute: +minute, second: +second, ms: +fraction.padEnd(3, "0").slice(0, 3) };
}

function offsetOf(zone: string): number | undefined {
  const digits = zone.slice(1).replace(":", "");
  const width = digits.length > 2 ? 2 - (digits.length % 2) : 2;
  const [hours, minutes] = [+digits.slice(0, width), +digits.slice(width, width + 2)];
  return hours > 23 || minutes > 59 ? undefined : (zone[0] === "-" ? -1 : 1) * (hours * 60 + minutes);
}

function fullYear(year: number): number {
  return year + (year < 50 ? 2000 : 1900);
}
