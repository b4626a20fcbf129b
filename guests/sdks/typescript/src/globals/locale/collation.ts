/**
 * Compares strings in Unicode's default order (UTS #10), for the characters that are listed here. Letters decide first,
 * then accents, then case. All other characters come last, by their code points, unless the caller has named a locale:
 * then a comparison throws if it depends on one.
 *
 * @module
 */

import { checkLocale, checkOptions, type Locales, type Supported, unsupported } from "./arguments.js";

/** The languages that have no order of their own. */
const LOCALES = /^(?!fr-CA)(en|de|fr|it|nl|pt)(-[a-z]{2})?$/i;

const SUPPORTED: Supported = {
  sensitivity: ["base", "accent", "case", "variant"],
  numeric: [true, false],
  usage: ["sort"],
  caseFirst: ["false", "lower"],
  ignorePunctuation: [false],
  collation: [],
};

const ORDER =
  "\t\n\v\f\r _-–—,;:!¡?¿.·'\"«»()[]{}§¶@*/\\&#%•`^°©®+±÷×<=>|~¢$£¥€0123456789abcdefghiıjklmnopqrstuvwxyzþ" +
  "αβγδεζηθικλμνξοπρστυφχψωабвгдђеєжзѕиійјклљмнњопрстћуфхцчџшщъыьэюя";

/** The combining marks, in their order. The last one stands for a ligature. */
const ACCENTS =
  "\u0301\u0300\u0306\u0302\u030c\u030a\u0308\u030b\u0303\u0307\u0338\u0327\u0328\u0304\u0335\u0309\u031b\u0323\u0326\u0361";

/** Letters that sort as others with a mark, although Unicode does not decompose them. */
const COMPOUNDS: Record<string, string> = {
  ø: "o\u0338",
  ł: "l\u0335",
  đ: "d\u0335",
  æ: "a\u0361e",
  œ: "o\u0361e",
  ß: "s\u0361s",
};

/** The letters of all other scripts sort after those of `ORDER`. */
const LATER_LETTER = /(?![\p{sc=Latn}\p{sc=Grek}\p{sc=Copt}\p{sc=Cyrl}\p{sc=Zyyy}\p{Lm}])\p{L}/u;
const VISIBLE = /[\p{Ll}\p{Lu}\p{N}\p{P}\p{So}]/u;

/** The positions in `ORDER`, from 1 on. Control characters have none. */
export const ASCII_RANKS = Array.from({ length: 128 }, (_, code) => {
  const rank = ORDER.indexOf(String.fromCharCode(code).toLowerCase());
  return rank < 0 ? undefined : rank + 1;
});

/** What a string is compared by. */
interface Weights {
  /** Positions in `ORDER`, or after it. A character stands for a position that is unknown. */
  letters: (number | string)[];
  accents: number[];
  cases: number[];
}

/** The method of strings. Sorting calls it often, so the usual comparison allocates nothing and calls no script. */
export function localeCompare(this: string, other: string, locales?: Locales, options?: Intl.CollatorOptions): number {
  if (typeof this !== "string" || typeof other !== "string") {
    return localeCompare.call(`${this}`, `${other}`, locales, options);
  }
  if (locales !== undefined) checkLocale("localeCompare", locales, LOCALES);
  if (options !== undefined) checkOptions("localeCompare", options, SUPPORTED);
  if (this === other) return 0;
  if (options?.numeric) return compareWeights(this, other, locales !== undefined, options);

  // The first letters that differ decide, if both are ASCII. The end of a string is NaN, which equals nothing.
  for (let at = 0; ; at++) {
    const left = this.charCodeAt(at);
    const right = other.charCodeAt(at);
    if (left === right) continue;
    const a = left >= 0 ? ASCII_RANKS[left] : 0;
    const b = right >= 0 ? ASCII_RANKS[right] : 0;
    if (a === undefined || b === undefined) break;
    if (a !== b) return a < b ? -1 : 1;
    if (a === 0) break;
  }
  return compareWeights(this, other, locales !== undefined, options);
}

function compareWeights(left: string, right: string, hasLocale: boolean, options: Intl.CollatorOptions = {}): number {
  const { sensitivity = "variant", numeric = false } = options;
  const [a, b] = [weigh(left, numeric, hasLocale), weigh(right, numeric, hasLocale)];
  const byAccents = sensitivity === "accent" || sensitivity === "variant";
  const byCase = sensitivity === "case" || sensitivity === "variant";
  return (
    compareLists(a.letters, b.letters) ||
    (byAccents ? compareLists(a.accents, b.accents) : 0) ||
    (byCase ? compareLists(a.cases, b.cases) : 0)
  );
}

function weigh(text: string, isNumeric: boolean, hasLocale: boolean): Weights {
  const weights: Weights = { letters: [], accents: [], cases: [] };
  // The short I is a letter of its own.
  const decomposed = text.normalize("NFD").replace(/[иИ]\u0306/g, (letter) => letter.normalize());
  for (const token of decomposed.match(isNumeric ? /\d+|./gsu : /./gsu) ?? []) {
    // A variant such as ϴ is not the capital of its small letter.
    const lower = token.toLowerCase().toUpperCase() === token ? token.toLowerCase() : token;
    const isNumber = isNumeric && token >= "0" && token < ":";
    const characters = isNumber ? token.replace(/^0+\B/, "") : (COMPOUNDS[lower] ?? lower);
    // A longer number is the greater one.
    if (isNumber) weights.letters.push(ORDER.indexOf("0"), characters.length);
    for (const character of characters) {
      const accent = ACCENTS.indexOf(character);
      weights.accents.push(accent);
      if (accent >= 0) continue;
      const rank = ORDER.indexOf(character);
      weights.letters.push(rank >= 0 ? rank : hasLocale ? character : ORDER.length + (character.codePointAt(0) ?? 0));
      weights.cases.push(Number(lower !== token));
    }
  }
  return weights;
}

function compareLists(left: (number | string)[], right: (number | string)[]): number {
  let at = 0;
  while (at < left.length && left[at] === right[at]) at++;
  const [a, b] = [left[at], right[at]];
  if (a === b) return 0;
  return rankOf(a, b) < rankOf(b, a) ? -1 : 1;
}

/** A number that is right in comparison with that of `other`. The end of a string has no weight. */
function rankOf(weight: number | string | undefined, other: number | string | undefined): number {
  if (typeof weight !== "string") return weight ?? Number.NEGATIVE_INFINITY;
  const isLater = typeof other !== "string" && LATER_LETTER.test(weight);
  if (isLater || (other === undefined && VISIBLE.test(weight))) return Number.POSITIVE_INFINITY;
  throw unsupported("localeCompare", `the character ${JSON.stringify(weight)}, but the operator < orders all strings`);
}
