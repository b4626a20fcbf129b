import assert from "node:assert/strict";
import { test } from "node:test";
import { claim, command, fail, migration, query, stream, t, table, timer } from "zraft-service";
import { Cluster } from "zraft-service/testing";

const callers = "anybody";
const auditor = claim("role").is("auditor");
const notes = stream("notes", { data: t.record({ noteText: t.string }), readers: auditor });
const texts = stream("texts", { data: t.string, readers: "anybody" });
const prices = table("prices", { key: t.string, row: t.string, changes: "users" });
const stock = table("stock", { key: t.string, row: t.u32, changes: "admins" });
const plain = table("plain", { key: t.string, row: t.u32 });
const later = timer("later", t.string, (text) => texts.emit(text));

/** The code that the functions and the migration run. */
let action = () => {};
const write = command({ callers, errors: t.string }, () => action());
const read = query({ callers }, () => action());
migration(() => void action());

function start() {
  const cluster = new Cluster({ write, read }, { now: 1000 });
  const doing = (run: () => unknown) => (code: () => void) => {
    action = code;
    run();
  };
  return {
    cluster,
    inCommand: doing(() => cluster.call(write)),
    inQuery: doing(() => cluster.call(read)),
    inMigration: doing(() => cluster.migrate()),
  };
}

test("the description has the streams and their readers", () => {
  const { streams, tables } = start().cluster.description as { streams: object[]; tables: { changes?: string }[] };
  const readers = { claim: { name: "role", values: ["auditor"] } };
  assert.deepEqual(streams, [
    { name: "notes", data: { record: [{ name: "note_text", type: "string" }] }, readers },
    { name: "texts", data: "string", readers: "anybody" },
  ]);
  assert.deepEqual(
    tables.map((it) => it.changes),
    ["users", "admins", undefined],
  );
});

test("events are kept in order, and only if their call commits", () => {
  const { cluster, inCommand, inQuery, inMigration } = start();
  inCommand(() => {
    later.set(1, 1500, "c");
    ["b", "a"].forEach((text) => texts.emit(text));
  });
  const failing = () => {
    texts.emit("lost");
    prices.put("lost", "");
    throw fail("no");
  };
  assert.throws(() => inCommand(failing), { error: "no" });
  assert.throws(() => inQuery(() => texts.emit("x")), { kind: "read-only", message: /a query cannot emit/ });
  assert.throws(() => inMigration(() => texts.emit("x")), { kind: "read-only", message: /a migration cannot emit/ });
  assert.throws(() => inCommand(() => texts.emit(1 as never)), /an event of the stream "texts": expected a string/);

  cluster.wait(500);
  assert.deepEqual([cluster.events(texts), cluster.events(notes), cluster.changes(prices)], [["b", "a", "c"], [], []]);
});

test("an event has at most 1 MiB, and those of a call 4 MiB", () => {
  const { cluster, inCommand } = start();
  // The tag and the length of such a string take 6 bytes.
  const emit = (...sizes: number[]) => inCommand(() => sizes.forEach((size) => texts.emit("a".repeat(size - 6))));
  const mib = 1 << 20;
  assert.throws(() => emit(mib + 1), { kind: "limit" });
  assert.throws(() => emit(mib, mib, mib, mib - 63), { kind: "limit" });
  emit(mib, mib, mib, mib - 64);
  assert.equal(cluster.events(texts).length, 4);
});

test("only its readers read a stream", () => {
  const { cluster, inCommand } = start();
  inCommand(() => notes.emit({ noteText: "a" }));
  const [anybody, ann] = [cluster.as({}), cluster.as({ user: "ann" })];
  assert.deepEqual(cluster.as({ user: "bob", claims: { role: "auditor" } }).events(notes), [{ noteText: "a" }]);
  assert.deepEqual([anybody.events(texts), ann.changes(prices)], [[], []]);
  assert.throws(() => ann.events(notes), { kind: "forbidden" });
  assert.throws(() => anybody.changes(prices), { kind: "forbidden" });
  assert.throws(() => cluster.changes(plain), { kind: "undeclared" });
});

test("a call has one change for each row, in the order of the keys", () => {
  const { cluster, inCommand } = start();
  inCommand(() => {
    ["c", "b", "a"].forEach((key) => stock.put(key, 1));
    stock.put("b", 2);
    ["c", "missing"].forEach((key) => stock.delete(key));
  });
  inCommand(() => stock.clear());
  assert.deepEqual(cluster.changes(stock), [
    { key: "a", row: 1 },
    { key: "b", row: 2 },
    { key: "a", deleted: true },
    { key: "b", deleted: true },
  ]);
});

test("expiries and ended sessions are changes", () => {
  const { cluster, inCommand } = start();
  const session = cluster.openSession();
  inCommand(() => {
    stock.putFor("a", 1, { session });
    stock.putFor("b", 2, { until: 1200 });
  });
  cluster.wait(200);
  cluster.endSession(session);
  assert.deepEqual(cluster.changes(stock), [
    { key: "a", row: 1, lifetime: { session } },
    { key: "b", row: 2, lifetime: { until: 1200 } },
    { key: "b", deleted: true },
    { key: "a", deleted: true },
  ]);
});

test("the writes of a migration are changes like any other", () => {
  const { cluster, inCommand, inMigration } = start();
  inCommand(() => stock.put("b", 1));
  inMigration(() => stock.put("a", 2));
  assert.deepEqual(cluster.changes(stock), [
    { key: "b", row: 1 },
    { key: "a", row: 2 },
  ]);
});

test("the changes start again after more than 8 MiB at once", () => {
  const { cluster, inCommand, inMigration } = start();
  const put = (keys: string) => () => [...keys].forEach((key) => prices.put(key, "a".repeat(1_000_000)));
  for (const inCall of [inCommand, inMigration]) {
    inCall(put("abcdefgh"));
    assert.equal(cluster.changes(prices).length, 8);
    inCall(put("abcdefghi"));
    assert.equal(cluster.changes(prices).length, 0);
  }
  inCommand(() => prices.delete("a"));
  assert.deepEqual(cluster.changes(prices), [{ key: "a", deleted: true }]);
});

// This leaves the declarations invalid, so it comes last.
test("mistakes in declarations say what to do", () => {
  const options = { data: t.u8, readers: "users" } as const;
  assert.throws(() => stream("-a", options), /"-a" cannot name a stream/);
  assert.throws(() => stream("a".repeat(65), options), /cannot name a stream/);
  assert.throws(() => stream("a", { data: t.u8 } as never), /must say who may read it/);
  assert.throws(() => table("a b", { key: t.u8, row: t.u8, changes: "users" }), /cannot name a table with changes/);
  assert.throws(() => table("a", { key: t.u8, row: t.u8, changes: true as never }), /who may read its changes/);

  for (let count = 4; count < 64; count++) stream(`stream-${count}`, options);
  start();
  stream("one-more", options);
  assert.throws(start, /65 streams/);
  stream("plain", options);
  assert.throws(start, /two tables or streams are named "plain"/);
});
