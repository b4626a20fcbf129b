/**
 * Formats decimal numbers for en-US.
 *
 * @module
 */

import { checkLocale, checkOptions, type Locales, type Supported } from "./arguments.js";

const LOCALES = /^en(-US)?$/i;

const DIGITS = Array.from({ length: 21 }, (_, count) => count);

const SUPPORTED: Supported = {
  minimumFractionDigits: DIGITS,
  maximumFractionDigits: DIGITS,
  minimumIntegerDigits: DIGITS.slice(1),
  useGrouping: [true, false, "auto", "always"],
  style: ["decimal"],
  notation: ["standard"],
  numberingSystem: ["latn"],
  signDisplay: ["auto"],
  roundingMode: ["halfExpand"],
  roundingPriority: ["auto"],
  roundingIncrement: [1],
  trailingZeroDisplay: ["auto"],
  minimumSignificantDigits: [],
  maximumSignificantDigits: [],
};

export function formatNumber(value: number | bigint, locales: Locales, options: Intl.NumberFormatOptions = {}): string {
  checkLocale("toLocaleString", locales, LOCALES);
  checkOptions("toLocaleString", options, SUPPORTED);
  const { minimumFractionDigits: least = 0, maximumFractionDigits: most = Math.max(least, 3) } = options;
  if (least > most) throw new RangeError("minimumFractionDigits is greater than maximumFractionDigits");

  const sign = value < 0 || Object.is(value, -0) ? "-" : "";
  if (typeof value === "number" && !Number.isFinite(value)) return Number.isNaN(value) ? "NaN" : `${sign}∞`;
  const digits = String(scaled(value, most)).padStart(most + (options.minimumIntegerDigits ?? 1), "0");
  const whole = digits.slice(0, digits.length - most);
  const fraction = digits.slice(whole.length).replace(/0+$/, "").padEnd(least, "0");
  const grouped = options.useGrouping === false ? whole : whole.replace(/\B(?=(\d{3})+$)/g, ",");
  return sign + grouped + (fraction && `.${fraction}`);
}

/** The magnitude times a power of ten, rounded half up. Unlike `toFixed`, it rounds the digits that `String` shows. */
function scaled(value: number | bigint, power: number): bigint {
  const [, whole = "", fraction = "", exponent = 0] = /(\d+)\.?(\d*)(?:e(.+))?/.exec(String(value)) ?? [];
  const shift = power + Number(exponent) - fraction.length;
  const factor = 10n ** BigInt(Math.abs(shift));
  const digits = BigInt(whole + fraction);
  return shift >= 0 ? digits * factor : (digits + factor / 2n) / factor;
}
