/** The parts of the SDK that only this language has, and an upgrade from the ledger that converts and migrates. */

import { command, fail, migration, query, type Type, t, table } from "zraft-service";
import { show } from "./sampler/show.js";

const Balance = t.record({ cents: t.int, currency: t.string.default("EUR").storedAs("unit") });
const balances = table("balances", {
  key: t.string,
  row: Balance,
  version: 2,
  convert: (old) => ({ cents: old.read(t.int) * 100, currency: "EUR" }),
});
const signs = balances.computedIndex("balances.sign", { key: t.s8 }, (row) => [Math.sign(row.cents)]);

const Booking = t.record({ account: t.string, amount: t.int });
export const oldBookings = table("bookings", { key: t.uint, row: Booking, former: true });
const counts = table("counts", { key: t.string, row: t.u32 });

migration((cursor, argument) => {
  if (argument.length > 0) return fail(`no argument, but ${new TextDecoder().decode(argument)}`);
  const { items, next } = oldBookings.all().page(cursor, 2);
  for (const { key, row } of items) {
    counts.put(row.account, (counts.get(row.account) ?? 0) + 1);
    oldBookings.delete(key);
  }
  return next;
});

/** Returns the accounts with a balance of this sign, and their numbers of bookings. */
export const accounts = query({ callers: "users", args: { sign: t.s8 }, returns: t.list(t.string) }, ({ sign }) =>
  Array.from(signs.by(sign), ({ key, row }) => `${key} ${row.cents} ${row.currency} ${counts.get(key)}`),
);

export const Everything = t.record({
  small: t.tuple(t.bool, t.u8, t.s8, t.u16, t.s16, t.u32, t.s32),
  wide: t.tuple(t.u64, t.s64, t.uint, t.int),
  floats: t.list(t.tuple(t.f32, t.f64)),
  text: t.tuple(t.char, t.string, t.bytes, t.list(t.u8)),
  byID: t.map(t.u32, t.option(t.string)),
  state: t.enum(["open", "soldOut"]),
  payments: t.list(t.variant({ cash: null, giftCard: t.string })),
});

/** Returns its argument, or fails with it. */
export const echo = query(
  { callers: "users", args: { value: Everything, fails: t.bool }, returns: Everything, errors: Everything },
  ({ value, fails }) => (fails ? fail(value) : value),
);

const Ref = t.record({ id: t.bytes, part: t.u8.default(0) });
const files = table("files", { key: t.u8, row: t.record({ size: t.u8, ref: Ref }) });
const [bySize, byRef] = [files.index("files.size", ["size"]), files.index("files.ref", ["ref"])];

const pairs = (...keys: number[]) => new Map(keys.map((key) => [[key], 0]));
const cycle: unknown[] = [];
cycle.push(cycle);

/** Stores a value in a table of its own, and returns what comes back. */
function stored<T>(name: string, row: Type<T>, ...values: unknown[]) {
  const rows = table(name, { key: t.u8, row });
  return values.map((value) => () => {
    rows.put(0, value as T);
    return rows.get(0);
  });
}

const trials: (() => unknown)[] = [
  ...stored("integer", t.u8, 256, -1, 1.5, "1", 1n, undefined, Number.NaN, -0),
  ...stored("number", t.int, 2 ** 53, -(2 ** 53) + 1),
  ...stored("bigint", t.u64, 1, 2n ** 64n, 2n ** 200n, -1n),
  ...stored("text", t.tuple(t.string, t.char), ["\ud800", "a"], ["", "ab"], ["", ""], [""], {}),
  ...stored("bytes", t.bytes, [1], new Uint8Array([1, 2, 3, 4]).subarray(1, 3), new Int8Array(1)),
  ...stored(
    "lines",
    t.list(t.record({ toString: t.option(t.u8), n: t.u8 })),
    [{ n: 1, more: 2 }],
    [{ n: 1 }, {}],
    [[]],
  ),
  ...stored("cases", t.variant({ a: null, b: t.enum(["x"]) }), { tag: "c" }, { tag: "b", value: "y" }, null),
  ...stored("map", t.map(t.string, t.f32), {}, new Map([["a", 0.1]])),
  ...stored(
    "json",
    t.json(),
    { a: [1, 200, 0.5, -3, null, "x"], b: undefined, c: {} },
    [1, 200],
    [2 ** 60, 2n ** 60n, -0],
  ),
  ...stored("odd-json", t.json(), JSON.parse('{"__proto__": {"a": 1}}'), new Map([[[1], new Uint8Array(1)]])),
  ...stored("no-json", t.json(), new Date(0), { call: show }, cycle, 5n, new Map([["a", 1]]), new Set()),
  ...stored("pairs", t.map(t.tuple(t.s8), t.u8), pairs(2, -1, 1), pairs(1, 1)),
  () => {
    files.put(1, { size: 255, ref: { id: Uint8Array.of(0, 200), part: 1 } });
    const found = [bySize.range({ after: 255 }), bySize.range({ to: 255 }), byRef.range({ from: files.get(1)?.ref })];
    return found.map((rows) => rows.count());
  },
  () => new TextEncoder().encodeInto("aé😀", new Uint8Array(6)),
  () => table("late", { key: t.u8, row: t.u8 }),
  () => balances.range({ from: "a", after: "b" }),
  () => balances.get(1 as never),
  () => new TextDecoder().decode(new TextEncoder().encode("\ufeffé\ud800")),
  () => new TextDecoder().decode(Uint8Array.of(0x61, 0xff)),
  () => structuredClone({ map: new Map([[1, [new Date(5)]]]), bytes: Uint8Array.of(1) }),
  () => /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/.test(crypto.randomUUID()),
  () => atob(btoa("a\xff")),
];

/** Returns the outcome of each trial. Nodes and tests must agree on them. */
export const observe = command({ callers: "users", returns: t.list(t.string) }, () =>
  trials.map((trial) => {
    try {
      return show(trial());
    } catch (error) {
      return String(error).replace(/(\[0\]){9,}/, "…");
    }
  }),
);
