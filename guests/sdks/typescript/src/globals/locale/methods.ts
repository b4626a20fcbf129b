/**
 * The methods that take a locale. The engine's own ignore their arguments, whereas these follow en-US or throw.
 *
 * They are small enough to be in every bundle, so that no call can reach the engine's. Polyfills such as those of FormatJS
 * need the data of each locale, and fall back to another in silence if it is missing.
 *
 * @module
 */

import type { Additions } from "../index.js";
import { checkLocale, type Locales } from "./arguments.js";
import { localeCompare } from "./collation.js";
import type { Options, Subject } from "./date-patterns.js";
import { DateTimeFormat } from "./dates.js";
import { formatNumber } from "./numbers.js";

/** All languages but those with their own rules for case. */
const COMMON_CASE = /^(?!(az|el|hy|lt|tr)\b)[a-z]{2,3}(-[a-z\d]{1,8})*$/i;

const forDates = (subject: Subject) =>
  function (this: Date, locales?: Locales, options?: Options): string {
    if (Number.isNaN(this.getTime())) return "Invalid Date";
    return new DateTimeFormat(locales, options, subject).format(this);
  };

const DATES = {
  toLocaleString: forDates("both"),
  toLocaleDateString: forDates("date"),
  toLocaleTimeString: forDates("time"),
};

const NUMBERS = {
  toLocaleString(this: number | bigint, locales?: Locales, options?: Intl.NumberFormatOptions): string {
    return formatNumber(this.valueOf(), locales, options);
  },
};

const LISTS = {
  toLocaleString(this: ArrayLike<Date | null | undefined>, locales?: string, options?: Options): string {
    return Array.from(this, (item) => item?.toLocaleString(locales, options)).join();
  },
};

const STRINGS = {
  localeCompare,
  toLocaleLowerCase(this: string, locales?: Locales): string {
    checkLocale("toLocaleLowerCase", locales, COMMON_CASE);
    return `${this}`.toLowerCase();
  },
  toLocaleUpperCase(this: string, locales?: Locales): string {
    checkLocale("toLocaleUpperCase", locales, COMMON_CASE);
    return `${this}`.toUpperCase();
  },
};

export const LOCALE_METHODS: Additions = [
  [Date.prototype, DATES],
  [Number.prototype, NUMBERS],
  [BigInt.prototype, NUMBERS],
  [Array.prototype, LISTS],
  [Object.getPrototypeOf(Uint8Array.prototype), LISTS],
  [String.prototype, STRINGS],
];

/** All of `Intl` that a service has. */
export const INTL = {
  // It can be called without `new`.
  DateTimeFormat: new Proxy(DateTimeFormat, {
    apply: (_, __, [locales, options]) => new DateTimeFormat(locales, options),
  }),
};
