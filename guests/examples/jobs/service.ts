/** A work queue with visibility timeouts, a limit on attempts, and a list of the jobs that have failed. */

import { command, context, fail, query, t, table } from "zraft-service";

const MAX_ATTEMPTS = 3;
const MAX_LISTED = 100;

/** `attempt` counts how often the job has been claimed. Together with the ID, it identifies a claim. */
export const Job = t.record({ id: t.uint, payload: t.string, attempt: t.u32 });

const Row = t.record({ payload: t.string, attempt: t.u32, hiddenUntilMs: t.uint });
const jobs = table("jobs", { key: t.uint, row: Row });
/** Sorts the jobs by whether they have used up their attempts, and then by the time at which they reappear. */
const byTime = jobs.computedIndex("jobs.time", { key: t.tuple(t.bool, t.uint) }, (row) => [
  [row.attempt >= MAX_ATTEMPTS, row.hiddenUntilMs],
]);

/** Returns the jobs that are not claimed now, either with or without attempts left. */
function unclaimed({ isExhausted }: { isExhausted: boolean }) {
  const entries = byTime.range({ from: [isExhausted, 0], to: [isExhausted, Date.now()] });
  return entries.map(({ key, row }) => ({ id: key, payload: row.payload, attempt: row.attempt }));
}

/** Returns a job's row, or fails the call if the job was finished or claimed again since this attempt. */
function claimed(id: number, attempt: number) {
  const row = jobs.get(id);
  if (row?.attempt !== attempt) throw fail("this claim is no longer valid");
  return row;
}

/** Adds a job and returns its ID. */
export const push = command({ callers: "users", args: { payload: t.string }, returns: t.uint }, ({ payload }) => {
  const id = context.nextId();
  jobs.insert(id, { payload, attempt: 0, hiddenUntilMs: Date.now() });
  return id;
});

/** Claims the job that has been available longest, and hides it from other workers until the timeout. */
export const claim = command(
  { callers: "users", args: { timeoutMs: t.u32 }, returns: t.option(Job) },
  ({ timeoutMs }) => {
    const job = unclaimed({ isExhausted: false }).first();
    if (!job) return null;
    const attempt = job.attempt + 1;
    jobs.put(job.id, { payload: job.payload, attempt, hiddenUntilMs: Date.now() + timeoutMs });
    return { ...job, attempt };
  },
);

/** Gives a claim a new timeout, counted from now. A timeout of 0 gives the job back. */
export const extend = command(
  { callers: "users", args: { id: t.uint, attempt: t.u32, timeoutMs: t.u32 }, errors: t.string },
  ({ id, attempt, timeoutMs }) => {
    jobs.put(id, { ...claimed(id, attempt), hiddenUntilMs: Date.now() + timeoutMs });
  },
);

/** Removes a claimed job. */
export const finish = command(
  { callers: "users", args: { id: t.uint, attempt: t.u32 }, errors: t.string },
  ({ id, attempt }) => {
    claimed(id, attempt);
    jobs.delete(id);
  },
);

/** Returns whether a job is available. */
export const hasWork = query({ callers: "users", returns: t.bool }, () => {
  return unclaimed({ isExhausted: false }).first() !== undefined;
});

/** Returns up to 100 jobs whose last attempt has timed out. `finish` removes them. */
export const failed = query({ callers: "users", returns: t.list(Job) }, () => {
  return unclaimed({ isExhausted: true }).take(MAX_LISTED);
});
