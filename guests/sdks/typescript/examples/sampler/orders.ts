/** A table with every kind of index, and the load that tests of upgrades put on it. */

import { command, fail, type Index, type Infer, query, store, t, table, timer } from "zraft-service";

export const State = t.enum(["open", "fully-settled"]);
export const OrderKey = t.tuple(t.string, t.u32);
type OrderKey = Infer<typeof OrderKey>;

const Order = t.record({
  customer: t.string,
  shipTo: t.record({ cityName: t.string }),
  totalCents: t.s32.default(500),
  coupon: t.option(t.string),
  state: State,
  note: t.string,
});
type Order = Infer<typeof Order>;

const utf8 = (text: string) => new TextEncoder().encode(text);
const wordsOf = (order: Order) => order.note.split(" ").filter((word) => word !== "");

export const orders = table("orders", { key: OrderKey, row: Order });
export const customers = orders.index("orders.customer", ["customer"]);
export const places = orders.index("orders.place", ["$key.0", "shipTo.cityName", "totalCents"]);
export const coupons = orders.index("orders.coupon", ["coupon"], { unique: true });
const states = orders.index("orders.state", ["state"]);
export const noteWords = orders.computedIndex("orders.words", { key: t.string }, wordsOf);
/** How often each order of the load was settled. */
const marks = table("marks", { key: t.u32, row: t.u32 });

const settle = timer("settle", t.u32, (id) => {
  orders.update(["load", id], (order) => ({ ...order, state: "fully-settled", note: `batch${id % 7} paid` }));
  marks.put(id, (marks.get(id) ?? 0) + 1);
});

export const place = command(
  { callers: "users", args: { id: t.u32, delayMs: t.u32 }, returns: t.bool },
  ({ id, delayMs }) => {
    if (orders.has(["load", id])) return false;
    orders.put(["load", id], {
      customer: `customer${id % 10}`,
      shipTo: { cityName: `city${id % 3}` },
      totalCents: id % 1000,
      coupon: id % 2 === 0 ? `coupon${id}` : null,
      state: "open",
      note: `batch${id % 7} due`,
    });
    settle.set(id, Date.now() + delayMs, id);
    return true;
  },
);

export const audit = query({ callers: "users", returns: t.list(t.string), errors: t.string }, () => {
  const all = orders.all().toArray();
  const isEqual = (one: unknown[], other: unknown[]) => {
    const [left, right] = [one, other].map((items) => [...new Set(items.map((it) => JSON.stringify(it)))].sort());
    return String(left) === String(right);
  };
  const check = <I>(name: string, index: Index<I, OrderKey, Order>, keysOf: (order: Order, key: OrderKey) => I[]) => {
    const expected = all.flatMap(({ key, row }) => keysOf(row, key).map((indexKey) => [indexKey, key]));
    const found = Array.from(index.all(), ({ indexKey, key }) => [indexKey, key]);
    if (!isEqual(expected, found)) throw fail(`the index ${name} differs`);
  };
  check("customer", customers, (order) => [order.customer]);
  check("place", places, (order, [shop]) => [[shop, order.shipTo.cityName, order.totalCents]]);
  check("coupon", coupons, (order) => [order.coupon ?? null]);
  check("state", states, (order) => [order.state]);
  check("words", noteWords, wordsOf);
  // Lookups hide a stale entry.
  const stored = store.range(utf8("orders.words\0"), utf8("orders.words\x01"));
  if (stored.count() !== noteWords.all().count()) return fail("the index words differs");
  const settled = all.filter(({ row }) => row.state === "fully-settled").map(({ key }) => ({ key: key[1], row: 1 }));
  if (!isEqual(settled, marks.all().toArray())) return fail("the marks differ");
  return [`orders=${all.length}`, `settled=${settled.length}`];
});
