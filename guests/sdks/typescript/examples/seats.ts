/** Sells seats for events, as `guests/bundled/seats` does. */

import { command, context, fail, query, t, table, timer } from "zraft-service";

const HOLD_MS = 30_000;

export const Ticket = t.record({ id: t.uint, untilMs: t.uint });

const events = table("events", { key: t.string, row: t.record({ capacity: t.u32, held: t.u32, sold: t.u32 }) });
const holds = table("holds", { key: t.uint, row: t.record({ event: t.string, seats: t.u32, untilMs: t.uint }) });
/** The sessions that are viewing each event. */
const viewers = table("present", { key: t.tuple(t.string, t.uint), row: t.unit });

const holdEnds = timer("hold", t.uint, (id) => {
  const ended = holds.take(id);
  if (ended) move(ended.event, -ended.seats, 0);
});

function seatsOf(event: string) {
  return events.get(event) ?? { capacity: 100, held: 0, sold: 0 };
}

function move(event: string, moreHeld: number, moreSold: number): void {
  const { capacity, held, sold } = seatsOf(event);
  events.put(event, { capacity, held: held + moreHeld, sold: sold + moreSold });
}

/** Holds seats of an event for 30 seconds. */
export const hold = command(
  { callers: "users", args: { event: t.string, seats: t.u32 }, returns: Ticket, errors: t.string },
  ({ event, seats }) => {
    const left = free({ event });
    if (seats === 0 || seats > left) return fail(`${left} seats are free`);
    move(event, seats, 0);
    const id = context.nextId();
    const untilMs = Date.now() + HOLD_MS;
    holds.insert(id, { event, seats, untilMs });
    holdEnds.set(id, untilMs, id);
    return { id, untilMs };
  },
);

/** Sells the seats that a ticket holds. */
export const confirm = command({ callers: "users", args: { id: t.uint }, errors: t.string }, ({ id }) => {
  const held = holds.take(id);
  if (!held || held.untilMs <= Date.now()) return fail("these seats are not held, or not any more");
  holdEnds.cancel(id);
  move(held.event, -held.seats, held.seats);
});

/** Returns the number of seats that are neither held nor sold. */
export const free = query({ callers: "anybody", args: { event: t.string }, returns: t.u32 }, ({ event }) => {
  const { capacity, held, sold } = seatsOf(event);
  return capacity - held - sold;
});

/** Returns the number of seats sold. */
export const sold = query(
  { callers: "anybody", args: { event: t.string }, returns: t.u32 },
  ({ event }) => seatsOf(event).sold,
);

/** Sets the number of seats of an event. The default is 100. */
export const setCapacity = command(
  { callers: "users", args: { event: t.string, seats: t.u32 }, errors: t.string },
  ({ event, seats }) => {
    const { held, sold } = seatsOf(event);
    if (seats < held + sold) return fail(`${held + sold} seats are held or sold`);
    events.put(event, { capacity: seats, held, sold });
  },
);

/** Marks the caller as viewing an event until its session ends. */
export const here = command(
  { callers: "users", ephemeral: true, args: { event: t.string }, errors: t.string },
  ({ event }) => {
    const session = context.session();
    if (session === undefined) return fail("only clients with a session can be present");
    if (!viewers.putFor([event, session], null, { session })) return fail("the session has ended");
  },
);

/** Returns the number of clients that are viewing an event. */
export const present = query({ callers: "anybody", args: { event: t.string }, returns: t.u32 }, ({ event }) =>
  viewers.prefix([event]).count(),
);
