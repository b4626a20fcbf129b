/** The orders of a small shop: the service that the manual's pages on functions, tables and timers explain. */

import { claim, command, context, fail, query, t, table, timer } from "zraft-service";

export const Order = t.record({
  customer: t.string,
  text: t.string,
  cents: t.u32,
  coupon: t.option(t.string),
  isPaid: t.bool,
});

const orders = table("orders", { key: t.uint, row: Order });

const byCustomer = orders.index("orders.customer", ["customer"]);
const byPrice = orders.index("orders.price", ["isPaid", "cents"]);
const byCoupon = orders.index("orders.coupon", ["coupon"], { unique: true });

const byWord = orders.computedIndex("orders.words", { key: t.string, version: 1 }, (order) => {
  return order.text.toLowerCase().split(" ");
});

const role = claim("role");

const HOUR_MS = 3_600_000;

const unpaid = timer("unpaid", t.uint, (id) => orders.delete(id));

/** Places an order, which is removed unless it is paid within an hour. */
export const place = command(
  {
    callers: "users",
    args: { text: t.string, cents: t.u32, coupon: t.option(t.string) },
    returns: t.uint,
    errors: t.string,
  },
  ({ text, cents, coupon }) => {
    if (coupon && byCoupon.find(coupon)) return fail("this coupon has been used");
    const id = context.nextId();
    orders.insert(id, { customer: context.user() ?? "", text, cents, coupon, isPaid: false });
    unpaid.set(id, Date.now() + HOUR_MS, id);
    return id;
  },
);

/** Marks an order as paid. */
export const pay = command(
  { callers: role.is("clerk"), args: { id: t.uint }, errors: t.enum(["unknown-order", "already-paid"]) },
  ({ id }) => {
    const order = orders.get(id);
    if (!order) return fail("unknown-order");
    if (order.isPaid) return fail("already-paid");
    orders.put(id, { ...order, isPaid: true });
    unpaid.cancel(id);
  },
);

/** Counts the paid orders of at least this price. */
export const paidFrom = query({ callers: role, args: { cents: t.u32 }, returns: t.u32 }, ({ cents }) => {
  return byPrice.range({ from: [true, cents] }).count();
});

/** Returns up to 100 orders that have this word in their text. */
export const search = query({ callers: "admins", args: { word: t.string }, returns: t.list(Order) }, ({ word }) => {
  const found = byWord.by(word.toLowerCase());
  return found.map(({ row }) => row).take(100);
});

/** Returns the caller's orders, newest first. */
export const myOrders = query(
  {
    callers: "users",
    args: { cursor: t.option(t.string), limit: t.u32 },
    returns: t.record({ items: t.list(Order), next: t.option(t.string) }),
    errors: t.string,
  },
  ({ cursor, limit }) => {
    const newest = byCustomer.by(context.user() ?? "").reverse();
    return newest.map(({ row }) => row).page(cursor, limit);
  },
);

export const drafts = table("drafts", { key: t.string, row: t.string });

/** Keeps the text of the caller's next order for an hour. */
export const saveDraft = command({ callers: "users", args: { text: t.string } }, ({ text }) => {
  drafts.putFor(context.user() ?? "", text, { until: Date.now() + HOUR_MS });
});

const DAY_MS = 24 * HOUR_MS;

export const deliverySlots = table("delivery-slots", { key: t.uint, row: t.u32 });

const daily = timer("daily", t.uint, (day) => {
  deliverySlots.put(day, 40);
  schedule(day + 1);
});

/** `day` counts from the Unix epoch, so the timer is due at midnight UTC. */
function schedule(day: number): void {
  daily.set("slots", day * DAY_MS, day);
}

export const startSchedule = command({ callers: "admins" }, () => {
  schedule(Math.floor(Date.now() / DAY_MS) + 1);
});
