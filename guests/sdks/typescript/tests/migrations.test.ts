import assert from "node:assert/strict";
import { test } from "node:test";
import { fail, migration, query, t, table } from "zraft-service";
import { Cluster } from "zraft-service/testing";

const euros = table("prices", { key: t.u8, row: t.u32, former: true });
const cents = table("prices", {
  key: t.u8,
  row: t.u32,
  version: 2,
  convert: (old) => old.read(t.u32) * 100,
  changes: "users",
});
const byCents = cents.index("prices.cents", ["$row"]);
const byHalf = cents.computedIndex("prices.half", { key: t.u32 }, (row) => [row / 2]);
const copies = table("copies", { key: t.u8, row: t.u32 });

migration("copy", () => {
  for (const { key, row } of euros.all()) copies.insert(key, row);
});
migration("double", (_, argument) => {
  copies.update(0, (row) => row * 2);
  const mistake = new TextDecoder().decode(argument);
  if (mistake === "index") byCents.find(300);
  if (mistake === "failure") return fail("no way");
  return mistake === "loop" ? "more" : undefined;
});

const copied = query({ callers: "users", returns: t.option(t.u32) }, () => copies.get(0) ?? null);

function withEuros(...appliedMigrations: string[]): Cluster {
  const cluster = new Cluster({ copied }, { appliedMigrations });
  cluster.run(() => euros.put(0, 3));
  return cluster;
}

test("named migrations run once, in order, and before conversions", () => {
  const cluster = withEuros();
  assert.deepEqual([cluster.migrate(), cluster.migrate(), cluster.call(copied)], [2, 0, 6]);
  cluster.run(() => {
    assert.deepEqual([byCents.find(300)?.key, byHalf.find(150)?.key], [0, 0]);
    assert.throws(() => euros.get(0), /has version 2/);
  });
  assert.equal(withEuros("copy").migrate(), 1);
});

test("the changes of a table start again after its conversion", () => {
  const cluster = withEuros();
  cluster.migrate();
  cluster.run(() => cents.put(1, 4));
  assert.deepEqual(cluster.changes(cents), [{ key: 1, row: 4 }]);
});

test("a refused upgrade changes and records nothing", () => {
  const cluster = withEuros();
  const reasons = { failure: /no way/, loop: /no progress/, index: /before its table is converted/ };
  for (const [mistake, reason] of Object.entries(reasons)) {
    assert.throws(() => cluster.migrate(new TextEncoder().encode(mistake)), reason);
  }
  assert.deepEqual([cluster.call(copied), cluster.migrate()], [null, 2]);
  assert.throws(() => withEuros("double").migrate(), /"double" has run/);
});

test("each of several migrations needs a name of its own", () => {
  assert.throws(() => migration(() => null), /must name each/);
  assert.throws(() => migration("copy", () => null), /two migrations are named "copy"/);
  assert.throws(() => migration("a\0", () => null), /cannot name a migration/);
});
