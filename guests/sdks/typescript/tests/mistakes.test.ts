import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { query, t, table } from "zraft-service";
import { Cluster } from "zraft-service/testing";

const docs = table("docs", { key: t.string, row: t.json<unknown>() });
const oldNotes = table("notes", { key: t.u8, row: t.string, former: true });
table("notes", { key: t.u8, row: t.json<unknown>(), version: 2, convert: (old) => void old.read(t.string) });
const nothing = query({ callers: "users" }, () => {});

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
