/** A table for each type of key. */

import { type Type, t, table } from "zraft-service";
import { State } from "./orders.js";
import { show } from "./show.js";

function keyed<K>(name: string, key: Type<K>, ascending: NoInfer<K>[]) {
  const keys = table(`keys.${name}`, { key, row: t.unit });
  const positionOf = (stored: K) => ascending.map(show).indexOf(show(stored));
  return {
    keys,
    write: () => ascending.forEach((it) => keys.put(it, null)),
    order: () => [name, ...keys.all().map((entry) => positionOf(entry.key))].join(" "),
  };
}

const bytes = [[], [0], [0, 0], [0, 255], [1], [255], [255, 0]].map((items) => Uint8Array.from(items));
const seat = (rowNumber: number, isAisle: boolean) => ({ rowNumber, isAisle });
const pair = (text: string, number: number): [string, number] => [text, number];
const texts = ["", "\0", "\0\0", "a", "a\0", "a\0b", "a\x01", "ab", "é", "\uffff", "😀"];

export const strings = keyed("string", t.string, texts);

export const tables = [
  keyed("u8", t.u8, [0, 127, 128, 255]),
  keyed("u64", t.u64, [0n, 255n, 256n, 2n ** 53n + 1n, 2n ** 64n - 1n]),
  keyed("u128", t.u128, [0n, 2n ** 64n, 2n ** 128n - 1n]),
  keyed("s32", t.s32, [-(2 ** 31), -1, 0, 1, 2 ** 31 - 1]),
  keyed("s64", t.s64, [-(2n ** 63n), -1n, 0n, 2n ** 63n - 1n]),
  keyed("s128", t.s128, [-(2n ** 127n), -1n, 0n, 2n ** 127n - 1n]),
  keyed("bool", t.bool, [false, true]),
  keyed("char", t.char, ["\0", "a", "\uffff", "😀"]),
  strings,
  keyed("bytes", t.bytes, bytes),
  keyed("unit", t.unit, [null]),
  keyed("option", t.option(t.u16), [null, 0, 256, 65_535]),
  keyed("tuple", t.tuple(t.string, t.s8), [
    pair("", 127),
    pair("a", -128),
    pair("a", -1),
    pair("a", 0),
    pair("a\0", -128),
  ]),
  keyed("record", t.record({ rowNumber: t.s16, isAisle: t.bool }), [seat(-300, true), seat(1, false), seat(1, true)]),
  keyed("enum", State, ["open", "fully-settled"]),
];
