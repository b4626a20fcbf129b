import { command, fail, query, t, table } from "zraft-service";

const sums = table("sums", { key: t.string, row: t.int });

/** Adds to a sum, and returns it. */
export const add = command(
  { callers: "users", args: { name: t.string, number: t.int }, returns: t.int, errors: t.string },
  ({ name, number }) => {
    const total = (sums.get(name) ?? 0) + number;
    if (!Number.isSafeInteger(total)) return fail("the sum is too large");
    sums.put(name, total);
    return total;
  },
);

/** Returns a sum. */
export const sum = query({ callers: "anybody", args: { name: t.string }, returns: t.int }, ({ name }) => {
  return sums.get(name) ?? 0;
});
