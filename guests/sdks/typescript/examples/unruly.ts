/** Does what a replicated service must survive. */

import { command, context, t, table } from "zraft-service";

const draws = table("draws", { key: t.uint, row: t.list(t.string) });
const callers = "users";
let calls = 0;

/** Returns and stores a value from each source of randomness and of time. */
export const draw = command({ callers, returns: t.list(t.string) }, () => {
  const random = [Math.random(), crypto.randomUUID(), crypto.getRandomValues(new Uint32Array(2))];
  const drawn = [...random, Date.now(), new Date().toISOString()].map(String);
  draws.insert(context.nextId(), drawn);
  return drawn;
});

/** Counts in a variable of the module. */
export const count = command({ callers, returns: t.u32 }, () => ++calls);

export const spin = command({ callers }, () => {
  for (;;) calls++;
});

export const recurse = command({ callers }, () => {
  const deeper = (): number => deeper() + 1;
  deeper();
});

export const hoard = command({ callers }, () => {
  for (const hoarded = []; ;) hoarded.push(new Uint8Array(16 << 20));
});

export const crash = command({ callers }, () => {
  throw new RangeError("on purpose");
});

export const talk = command({ callers }, () => {
  console.log("hello");
  console.warn("%d left of", 3, { name: "tea", sizes: [1n, 2n] });
});
