/**
 * Chooses the fields of a date and the text between them, as CLDR has them for en-US.
 *
 * @module
 */

import { checkOptions, type Supported, unsupported } from "./arguments.js";

export type Options = Intl.DateTimeFormatOptions;

const FIELDS = ["weekday", "era", "year", "month", "day", "hour", "minute", "second", "timeZoneName"] as const;

export type Field = (typeof FIELDS)[number] | "fractionalSecond" | "dayPeriod";

/** Fields, each with the text before it. */
export type Pattern = { before: string; field: Field }[];

/** What a method formats. Each fills in other fields if the options have none. */
export type Subject = "date" | "time" | "both" | "any";

const NUMBERS = ["numeric", "2-digit"];
const NAMES = ["long", "short", "narrow"];

const DATE_STYLES = {
  full: { weekday: "long", year: "numeric", month: "long", day: "numeric" },
  long: { year: "numeric", month: "long", day: "numeric" },
  medium: { year: "numeric", month: "short", day: "numeric" },
  short: { year: "2-digit", month: "numeric", day: "numeric" },
} as const;

const TIME_STYLES = {
  long: { hour: "numeric", minute: "2-digit", second: "2-digit", timeZoneName: "short" },
  medium: { hour: "numeric", minute: "2-digit", second: "2-digit" },
  short: { hour: "numeric", minute: "2-digit" },
} as const;

const SUPPORTED: Supported = {
  weekday: NAMES,
  era: NAMES,
  year: NUMBERS,
  month: [...NUMBERS, ...NAMES],
  day: NUMBERS,
  hour: NUMBERS,
  minute: NUMBERS,
  second: NUMBERS,
  fractionalSecondDigits: [1, 2, 3],
  timeZoneName: ["short", "shortOffset", "longOffset"],
  hour12: [true, false],
  hourCycle: ["h12", "h23"],
  dateStyle: Object.keys(DATE_STYLES),
  timeStyle: Object.keys(TIME_STYLES),
  // They have the same dates.
  calendar: ["gregory", "iso8601"],
  numberingSystem: ["latn"],
  dayPeriod: [],
};

/** Returns options that name each field of the result, and its hour cycle. */
export function resolve(given: Options, subject: Subject, usualCycle: Options["hourCycle"] = "h12"): Options {
  checkOptions("a date format", given, SUPPORTED);
  const { dateStyle, timeStyle, hour12, hourCycle = usualCycle } = given;
  const options: Options = { hourCycle: hour12 === undefined ? hourCycle : hour12 ? "h12" : "h23" };
  if (dateStyle || timeStyle) {
    const hasFields = given.fractionalSecondDigits || FIELDS.some((field) => given[field]);
    if (hasFields || (subject === "date" && timeStyle) || (subject === "time" && dateStyle)) {
      throw new TypeError("dateStyle and timeStyle do not go with this method or with these options");
    }
    return { ...options, ...(dateStyle && DATE_STYLES[dateStyle]), ...TIME_STYLES[timeStyle as "short"] };
  }

  for (const field of FIELDS) if (given[field]) options[field] = given[field] as never;
  if (given.fractionalSecondDigits) options.fractionalSecondDigits = given.fractionalSecondDigits;
  const hasDate = given.weekday || given.year || given.month || given.day;
  const hasTime = given.hour || given.minute || given.second || given.fractionalSecondDigits;
  if (subject === "date" ? hasDate : subject === "time" ? hasTime : hasDate || hasTime) return options;
  if (subject !== "time") options.year = options.month = options.day = "numeric";
  if (subject === "time" || subject === "both") options.hour = options.minute = options.second = "numeric";
  return options;
}

export function patternOf(options: Options): Pattern {
  const { weekday, era, year, month, day, hour, minute, second, fractionalSecondDigits, timeZoneName } = options;
  const isNumeric = month === "numeric" || month === "2-digit";
  const isUsual =
    (month ? day || !weekday : Number(!!weekday) + Number(!!year) + Number(!!day) <= 1) &&
    (!era || (year && month && (day || !isNumeric))) &&
    (hour || !minute) &&
    (minute || !second) &&
    (second || !fractionalSecondDigits) &&
    (minute || !(hour && timeZoneName && options.hourCycle === "h23")) &&
    // A time goes with a month and its day, or with no date.
    ((month && day) || !(hour || timeZoneName) || !(weekday || year || month || day));
  if (!isUsual) throw unsupported("a date format", "this combination of fields");

  const pattern: Pattern = [];
  const add = (isShown: unknown, before: string, field: Field) => {
    if (isShown) pattern.push({ before: pattern.length > 0 ? before : "", field });
  };
  const afterDate = month === "long" ? " at " : ", ";
  add(weekday, "", "weekday");
  add(month, ", ", "month");
  add(day, isNumeric ? "/" : " ", "day");
  add(year, isNumeric ? "/" : day ? ", " : " ", "year");
  add(era, " ", "era");
  add(hour, afterDate, "hour");
  add(minute, ":", "minute");
  add(second, ":", "second");
  add(fractionalSecondDigits, ".", "fractionalSecond");
  add(hour && options.hourCycle === "h12", " ", "dayPeriod");
  add(timeZoneName, hour ? " " : afterDate, "timeZoneName");
  return pattern;
}
