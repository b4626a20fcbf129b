/** The SDK's own locale functions must give the answers of Node's, or throw. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { readZones } from "../dist/build/zones.js";
import { localeCompare } from "../dist/globals/locale/collation.js";
import { DateTimeFormat } from "../dist/globals/locale/dates.js";
import { formatNumber } from "../dist/globals/locale/numbers.js";

/** Every `step`th combination of the values of these options. */
function combinations(choices: Record<string, unknown[]>, step = 1): object[] {
  let all: object[] = [{}];
  for (const [name, values] of Object.entries(choices)) {
    all = all.flatMap((options) => [options, ...values.map((value) => ({ ...options, [name]: value }))]);
  }
  return all.filter((_, at) => at % step === 0);
}

/** Returns the share of the cases that the SDK supports. */
function agree<Case, Result>(cases: Case[], own: (it: Case) => Result, reference: (it: Case) => Result): number {
  const wrong: string[] = [];
  const supported = cases.filter((it) => {
    let found: Result;
    try {
      found = own(it);
    } catch (error) {
      if (/does not support/.test(String(error))) return false;
      assert.throws(() => reference(it), Error, `${JSON.stringify(it)}: ${error}`);
      return true;
    }
    if (found !== reference(it)) wrong.push(`${JSON.stringify(it)}: ${found}, not ${reference(it)}`);
    return true;
  });
  assert.deepEqual(wrong.slice(0, 20), []);
  return supported.length / cases.length;
}

test("dates", () => {
  const [numbers, names] = [
    ["numeric", "2-digit"],
    ["long", "short", "narrow"],
  ];
  const dates = { weekday: names, era: ["short"], year: numbers, month: [...numbers, ...names], day: numbers };
  const times = { hour: numbers, minute: ["2-digit"], second: ["numeric"], hourCycle: ["h23"] };
  const zones = { fractionalSecondDigits: [2], timeZoneName: ["short", "shortOffset", "longOffset"] };
  const styles = { dateStyle: ["full", "long", "medium", "short"], timeStyle: ["long", "medium", "short"] };
  const cases = [
    ...combinations(dates),
    ...combinations({ ...times, ...zones }),
    ...combinations({ ...dates, ...times, timeZoneName: ["short"] }, 13),
    ...combinations({ ...styles, hourCycle: ["h23"] }),
  ];
  const moments = [Date.UTC(2027, 6, 1, 4, 5, 6, 789), Date.UTC(2001, 11, 24, 18)];
  const show = (Format: typeof DateTimeFormat | typeof Intl.DateTimeFormat) => (options: object) =>
    moments.map(new Format("en-US", { ...options, timeZone: "America/New_York" }).format).join("; ");
  assert.ok(agree(cases, show(DateTimeFormat), show(Intl.DateTimeFormat)) > 0.3);
});

test("time zones", () => {
  // The rules of these years are settled, so the versions of the two databases do not matter.
  const past = [1995, 2011, 2019].flatMap((year) => [0, 6].map((month) => Date.UTC(year, month)));
  const names = ["europe/berlin", "US/Pacific", "Australia/Lord_Howe", "Asia/Kathmandu", "Pacific/Apia", "Etc/GMT+5"];
  const hours = (year: number) => Array.from({ length: 70 }, (_, at) => Date.UTC(year, 2, 1 + at / 2, at % 2));
  const cases = [
    ...names.map((timeZone) => ({ timeZone, moments: past })),
    {
      timeZone: "Europe/Berlin",
      moments: [-8.64e15, -1e13, 8.64e15, ...[2027, 2128, 2129, 2400, 9999].flatMap(hours)],
    },
  ];
  const show = (Format: typeof DateTimeFormat | typeof Intl.DateTimeFormat) => (it: (typeof cases)[number]) => {
    const options = { era: "short", year: "numeric", month: "short", day: "numeric", hour: "numeric" } as const;
    return it.moments.map(new Format("en-US", { ...options, minute: "numeric", timeZone: it.timeZone }).format).join();
  };
  assert.equal(agree(cases, show(DateTimeFormat), show(Intl.DateTimeFormat)), 1);

  const { names: all, zones } = readZones();
  assert.ok(Object.values(all).every(([, at]) => zones[at]?.periods.length === (zones[at]?.changes.length ?? 0) + 1));
});

test("numbers", () => {
  const values = [
    0,
    -0,
    5,
    -1234.5,
    1.0005,
    999.9995,
    -1e-7,
    1e21,
    2 ** 53,
    0.1 + 0.2,
    Number.NaN,
    -1 / 0,
    -(10n ** 25n),
  ];
  const digits = { minimumFractionDigits: [2], maximumFractionDigits: [0, 2, 20], minimumIntegerDigits: [5] };
  const cases = combinations({ ...digits, useGrouping: [false] });
  const own = (options: object) => values.map((value) => formatNumber(value, "en-US", options)).join(" ");
  const reference = (options: object) => values.map((value) => value.toLocaleString("en-US", options)).join(" ");
  assert.equal(agree(cases, own, reference), 1);
});

test("collation", () => {
  const characters = Array.from({ length: 0x500 }, (_, code) => String.fromCharCode(code)).concat([..."–—•€李😀ệ"]);
  const words = `a A ab aB Ab a1 a01 a2 a10 a1b 1 0 00 ss ß Straße Strasse strasze ae æ Æ af oe œ côte coté Côté cote
    Øl ol Łódź lodz Đa da ёж еж Йод иод Việt viet a_b a-b a李 a😀 ǻ`.split(/\s+/);
  const pairs = (all: string[]) => all.flatMap((a) => all.map((b) => [a, b] as const));
  // Neighbours in the right order cover the whole order.
  const known = characters.filter(
    (it) =>
      agree(
        [it],
        (a) => localeCompare.call(a, "m", "en") * 0,
        () => 0,
      ) === 1,
  );
  const sorted = known.sort(new Intl.Collator("en").compare);
  const neighbours = sorted.flatMap((a, at) => sorted.slice(at + 1, at + 3).map((b) => [a, b] as const));

  for (const options of combinations({ sensitivity: ["base", "accent", "case"], numeric: [true] })) {
    const reference = new Intl.Collator("en", options);
    const cases = [...neighbours, ...pairs([...words, ""])];
    assert.ok(
      agree(
        cases,
        ([a, b]) => localeCompare.call(a, b, "en", options),
        ([a, b]) => reference.compare(a, b),
      ) > 0.9,
    );
  }
});
