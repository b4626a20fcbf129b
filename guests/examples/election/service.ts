import { command, context, fail, query, t, table } from "zraft-service";

/** The term is greater for each successive leader, so it serves as a fencing token. */
export const Candidate = t.record({ name: t.string, term: t.uint });

/** The name of each candidate, by its term. */
const candidates = table("candidates", { key: t.uint, row: t.string });

/** Makes the caller a candidate until its session ends. Returns the term in which it will lead. */
export const campaign = command(
  { callers: "users", args: { name: t.string }, returns: t.uint, errors: t.string },
  ({ name }) => {
    const session = context.session();
    if (session === undefined) return fail("a candidate needs a session");
    const term = context.nextId();
    if (!candidates.putFor(term, name, { session })) return fail("the session has ended");
    return term;
  },
);

/** Returns the current leader, or null if there are no candidates. */
export const leader = query({ callers: "users", returns: t.option(Candidate) }, () => {
  const first = candidates.all().first();
  return first ? { name: first.row, term: first.key } : null;
});
