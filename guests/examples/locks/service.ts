import { command, context, fail, query, t, table } from "zraft-service";

const holders = table("holders", { key: t.string, row: t.record({ session: t.uint, token: t.uint }) });

/** Takes a lock for the caller's session and returns the fencing token, or null if another session holds it. */
export const acquire = command(
  { callers: "users", args: { name: t.string }, returns: t.option(t.uint), errors: t.string },
  ({ name }) => {
    const session = context.session();
    if (session === undefined) return fail("a lock needs a session");
    const holder = holders.get(name);
    if (holder) return holder.session === session ? holder.token : null;
    // IDs only rise, even across a restore, so each grant gets a greater token than the last.
    const token = context.nextId();
    if (!holders.putFor(name, { session, token }, { session })) return fail("the session has ended");
    return token;
  },
);

/** Releases a lock. Does nothing unless the caller's session holds it. */
export const release = command({ callers: "users", args: { name: t.string } }, ({ name }) => {
  const holder = holders.get(name);
  if (holder && holder.session === context.session()) holders.delete(name);
});

/** Returns whether any session holds a lock. */
export const isHeld = query({ callers: "users", args: { name: t.string }, returns: t.bool }, ({ name }) => {
  return holders.has(name);
});
