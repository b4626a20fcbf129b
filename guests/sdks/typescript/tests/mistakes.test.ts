import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { allowRawKeys, command, fail, query, request, store, stream, t, table, timer } from "zraft-service";
import { Cluster } from "zraft-service/testing";

const docs = table("docs", { key: t.string, row: t.json<unknown>() });
const oldNotes = table("notes", { key: t.u8, row: t.string, former: true });
table("notes", { key: t.u8, row: t.json<unknown>(), version: 2, convert: (old) => void old.read(t.string) });
const nothing = query({ callers: "users" }, () => {});

allowRawKeys();
const billed = stream("billed", { data: t.u8, readers: "users" });
const charge = request("charge", { endpoint: "payments", state: t.unit }, () => {});
const renewal = timer("renewal", t.string, (step) => {
  bill({ step });
});

const WRITES: Record<string, () => unknown> = {
  put: () => docs.put("b", 900),
  insert: () => docs.insert("b", 900),
  putFor: () => docs.putFor("b", 900, { until: Date.now() + 1 }),
  update: () => docs.update("a", () => 900),
  delete: () => docs.delete("a"),
  clear: () => docs.clear(),
  clearSome: () => docs.clearSome(1),
  raw: () => store.put(Uint8Array.of(1), Uint8Array.of(1)),
  set: () => renewal.set(1, Date.now(), ""),
  cancel: () => renewal.cancel(1),
  emit: () => billed.emit(1),
  send: () => charge.send({ method: "POST" }, null),
  throw: () => {
    docs.put("b", 900);
    throw new Error("no seat is free");
  },
};

const options = { callers: "users", args: { step: t.string }, errors: t.string } as const;
const bill = command(options, ({ step }) => {
  WRITES[step]?.();
  return fail("no seat is free");
});
const forward = command(options, (args) => bill(args));
const ignore = command(options, (args) => {
  docs.put("a", 1);
  try {
    forward(args);
  } catch {
    // The call commits.
  }
});

function warningsOf(context: TestContext): string[] {
  const warnings: string[] = [];
  context.mock.method(console, "warn", (message: string) => warnings.push(message));
  return warnings;
}

test("a converter without a result cancels the upgrade", () => {
  const cluster = new Cluster({ nothing });
  cluster.run(() => oldNotes.put(1, "milk"));
  assert.throws(() => cluster.migrate(), /`convert` has returned no row for the table "notes"/);
  cluster.run(() => assert.equal(oldNotes.get(1), "milk"));
});

test("undefined is stored as null, with a warning if that replaces a value", (context) => {
  const warnings = warningsOf(context);
  const stored = new Cluster({ nothing }).run(() => {
    for (const row of [undefined, undefined, 1, null, 2, undefined]) docs.put("a", row);
    return docs.get("a");
  });
  assert.deepEqual([stored, warnings.length], [null, 1]);
  assert.match(warnings.join(), /undefined replaces a row of the table "docs"/);
});

test("an update that changes a document and returns something else gets a warning", (context) => {
  const warnings = warningsOf(context);
  new Cluster({ nothing }).run(() => {
    for (const key of ["a", "b"]) docs.put(key, { views: 1 });
    docs.update("a", (doc) => Object(doc).views);
    docs.update("b", (doc) => Object(doc).views++);
  });
  assert.equal(warnings.length, 1);
  assert.match(warnings.join(), /has returned a number/);
});

test("a call that commits the writes of a failed command gets a warning", (context) => {
  const warnings = warningsOf(context);
  for (const step of Object.keys(WRITES)) {
    new Cluster({ bill, ignore }).call(ignore, { step });
    assert.match(warnings.splice(0).join(), /^ignore commits what the command bill wrote before it failed/, step);
  }
});

test("a timer that ignores a failure keeps the writes, and gets a warning", (context) => {
  const warnings = warningsOf(context);
  const cluster = new Cluster({ bill });
  cluster.run(() => renewal.set(1, cluster.now, "put"));
  cluster.wait(1);
  assert.deepEqual([cluster.run(() => docs.get("b")), warnings.length], [900, 1]);
  assert.match(warnings.join(), /^the timer "renewal" commits what the command bill wrote/);
});

test("a failure that leaves nothing behind gets no warning", (context) => {
  const warnings = warningsOf(context);
  const cluster = new Cluster({ forward, ignore });
  assert.throws(() => cluster.call(forward, { step: "put" }), /no seat is free/);
  cluster.call(ignore, { step: "none" });
  assert.deepEqual(warnings, []);
});
