/** The ledger of the benchmarks, as in `tests/guests/ledger`. */

import { command, context, fail, query, t, table } from "zraft-service";

const balances = table("balances", { key: t.string, row: t.int });
const bookings = table("bookings", { key: t.uint, row: t.record({ account: t.string, amount: t.int }) });

/** Reads one row, updates it and inserts another. Returns the balance. */
export const book = command(
  { callers: "users", args: { account: t.string, amount: t.int }, returns: t.int, errors: t.string },
  ({ account, amount }) => {
    const balance = (balances.get(account) ?? 0) + amount;
    if (!Number.isSafeInteger(balance)) return fail("the balance is too large");
    balances.put(account, balance);
    bookings.put(context.index(), { account, amount });
    return balance;
  },
);

/** Reads one row. */
export const balance = query(
  { callers: "users", args: { account: t.string }, returns: t.int },
  ({ account }) => balances.get(account) ?? 0,
);

/** Reads the first bookings, up to `count`, and returns their sum. */
export const turnover = query({ callers: "users", args: { count: t.u32 }, returns: t.int }, ({ count }) => {
  const first = bookings.all().take(count);
  return first.reduce((sum, { row }) => sum + row.amount, 0);
});
