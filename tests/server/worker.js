// A service whose calls take as much fuel as their callers choose. It runs within the bundle of `sampler`, for its SDK.

const { u32, uint, unit } = t_exports;
const callers = "users";
const counts = table("counts", { key: t_exports.string, row: u32 });
const visitors = table("visitors", { key: uint, row: unit });
const jobs = table("jobs", { key: u32, row: t_exports.record({ turns: u32 }) });

function done() {
  return counts.get("done") ?? 0;
}

function spin(turns) {
  for (let left = turns; left > 0; left--);
}

/** Writes first, so that `done` shows a call that was not rolled back. */
function work(turns) {
  counts.put("done", done() + 1);
  spin(turns);
}

const job = timer("job", u32, work);

jobs.computedIndex("jobs.turns", { key: u32 }, ({ turns }) => {
  spin(turns);
  return [turns];
});

onSessionEnded((_, deleted) => {
  if (deleted.length > 0) work(Infinity);
});

if (HAS_ENDLESS_MIGRATION) migration("endless", () => work(Infinity));

serve({
  work: command({ callers, args: { turns: u32 } }, ({ turns }) => work(turns)),
  // Sets a timer for each item. All are due at once, in this order.
  schedule: command({ callers, args: { turns: t_exports.list(u32) } }, ({ turns }) => {
    turns.forEach((it, position) => job.set(`${position}`.padStart(4, "0"), 0, it));
  }),
  visit: command({ callers, ephemeral: true }, () => {
    visitors.putFor(context.session(), null, { session: context.session() });
  }),
  done: query({ callers, returns: u32 }, () => done()),
  visitors: query({ callers, returns: u32 }, () => visitors.all().count()),
});
