import assert from "node:assert/strict";
import { test } from "node:test";
import { command, context, fail, query, t, table, timer } from "zraft-service";
import { Cluster } from "zraft-service/testing";

const callers = "users";
const users = table("users", { key: t.u32, row: t.record({ email: t.string }) });
users.index("users.email", ["email"], { unique: true });
const oldPrices = table("prices", { key: t.string, row: t.u32, former: true });
const prices = table("prices", { key: t.string, row: t.string, version: 2, convert: (old) => `${old.read(t.u32)} €` });
const gone = table("gone", { key: t.u8, row: t.u8, former: true });
const alarm = timer("alarm", t.unit, () => {
  throw new Error("it rings");
});
const messages = table("messages", { key: t.uint, row: t.unit });
const reminders = timer("remind", t.unit, () => messages.insert(context.nextId(), null));

/** Returns a cluster with one function, and a call of it. */
function only<Result>(called: (args: object) => Result) {
  const cluster = new Cluster({ called }, { now: 1000 });
  return { cluster, call: () => cluster.call(called) };
}

test("a refusal ends the call even if the service catches it", () => {
  const { cluster, call } = only(
    command({ callers }, () => {
      try {
        [1, 2].forEach((id) => users.put(id, { email: "a" }));
      } catch {
        // A node would never get here.
      }
    }),
  );
  assert.throws(call, { kind: "duplicate" });
  assert.equal(
    cluster.run(() => users.all().count()),
    0,
  );
});

test("Date follows the cluster, and only during calls", () => {
  const { cluster, call } = only(
    query({ callers, returns: t.list(t.uint) }, () => [
      Date.now(),
      Date.parse(new Date().toISOString()),
      context.now(),
    ]),
  );
  cluster.wait(5);
  assert.deepEqual(call(), [1005, 1005, 1005]);
  assert.ok(Date.now() > 1005);
});

test("a call lacks what a node lacks, but the test and its fixtures do not", () => {
  const globals = () => new Map(Object.entries(Object.getOwnPropertyDescriptors(globalThis)));
  const before = globals();
  const { cluster, call } = only(query({ callers }, () => void Buffer.from("a")));
  assert.throws(call, /Buffer is not defined/);
  assert.deepEqual(globals(), before);
  assert.equal((1234.5).toLocaleString("de"), "1.234,5");
  assert.equal(
    cluster.run(() => Buffer.from("a").length),
    1,
  );
});

test("a call can read NODE_ENV, which the bundler replaces", () => {
  const { call } = only(query({ callers, returns: t.string }, () => `${process.env.NODE_ENV} ${process.env.PATH}`));
  assert.equal(call(), "production undefined");
});

test("a failing timer fails the test, and stays set", () => {
  const { cluster } = only(query({ callers }, () => {}));
  cluster.run(() => alarm.set(7, 1500, null));
  assert.throws(() => cluster.wait(1000), /it rings/);
  assert.deepEqual([cluster.now, cluster.failingTimers], [1500, ["alarm/7"]]);
});

test("timers that are due together get different IDs", () => {
  const { cluster, call } = only(query({ callers, returns: t.u32 }, () => messages.all().count()));
  cluster.run(() => Array.from({ length: 20 }, () => reminders.set(context.nextId(), 1500, null)));
  cluster.wait(500);
  assert.equal(call(), 20);
  assert.throws(() => cluster.run(() => [1, 1].map((id) => messages.insert(id, null))), /"messages" already has/);
});

test("old rows are converted, and only fixtures write former tables", () => {
  const { cluster, call } = only(command({ callers }, () => gone.put(1, 1)));
  assert.throws(call, { kind: "undeclared" });
  cluster.run(() => oldPrices.put("tea", 3));
  assert.equal(
    cluster.run(() => prices.get("tea")),
    "3 €",
  );
  cluster.run(() => gone.put(1, 1));
  assert.throws(() => cluster.migrate(), /left rows in the table "gone"/);
});

test("handlers that cannot work say why", () => {
  const handlers: [() => unknown, RegExp][] = [
    [async () => {}, /called has returned a promise/],
    [() => fail("no"), /no \(called declares no `errors`/],
    [() => "1", /the result of called.*expected an integer from 0 to 255, found a string/],
  ];
  for (const [handler, message] of handlers) {
    assert.throws(only(command({ callers, returns: t.u8 }, handler as () => number)).call, message);
  }
  assert.throws(() => users.get(1), /only in a call/);
});

test("mistakes in declarations say what to do", () => {
  const anything = (value: unknown) => value as never;
  const mistakes: [() => unknown, RegExp][] = [
    [() => table("a", { key: t.f64, row: t.u8 }), /a key of the table "a" cannot have this type/],
    [() => table("a", { key: t.u8, row: anything(String) }), /the row of the table "a" needs a type from `t`/],
    [() => table("a", { key: t.u8, row: t.u8, version: 2 }), /needs `convert`/],
    [() => users.index("a", [anything("mail")]), /there is no mail; there are: email/],
    [() => t.record({ userId: t.u8, userID: t.u8 }), /two fields are named "user-id"/],
    [() => t.enum(["a b"]), /"a b" is not a name/],
    [() => t.option(t.option(t.u8)), /cannot be null itself/],
    [() => command(anything({}), () => {}), /must say who may call it/],
    [() => query(anything({ callers, arguments: {} }), () => {}), /has no option arguments/],
    [() => new Cluster({}), /exports no function/],
    [() => only(query({ callers, returns: t.json() }, () => 1)), /called uses t.json\(\), which calls cannot have/],
  ];
  for (const [mistake, message] of mistakes) assert.throws(mistake, message);
});
