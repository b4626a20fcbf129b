import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { instant, Lease } from "../dist/backends/lease.js";
import { Zraft } from "../dist/index.js";
import { startNode } from "./mock.js";

test("the large integers of a JSON backend keep their digits", async (t) => {
  const node = await startNode(({ text }, response) => response.end(`[${JSON.stringify(text)},${text}]`));
  t.after(node.stop);
  const query = [
    2n ** 64n - 1n,
    -(2n ** 63n),
    2 ** 53 - 1,
    0.1234567890123456,
    1e300,
    '"18446744073709551615',
    "\\ud8001",
  ];
  const [text, echo] = /** @type {[string, unknown]} */ (
    await new Zraft({ nodes: [node.url] }).jsonBackend("echo").query(query)
  );
  assert.match(text, /^\[18446744073709551615,-9223372036854775808,/);
  assert.deepEqual(echo, query);
});

test("an option or a value that is missing or misplaced is refused", async () => {
  const kv = /** @type {any} */ (new Zraft({ nodes: ["http://127.0.0.1:1"] }).kv("kv"));
  await assert.rejects(kv.put("k", "v", { ephemeral: true }), /only for commands in a session/);
  await assert.rejects(kv.compareAndSet("k", "v", undefined), { status: 400 });
  await assert.rejects(kv.compareAndSet("k", undefined, "v"), { status: 400 });
});

test("a lease lasts half the session's timeout from when its last confirmation was sent", async (t) => {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  t.mock.method(Date, "now", () => now);
  const answers = new EventTarget();
  const asked = new EventTarget();
  const controller = new AbortController();
  const confirm = () => {
    asked.dispatchEvent(new Event("query"));
    return once(answers, "answer").then(() => true);
  };
  const lease = new Lease();
  lease.extend(instant(), 100);
  lease.add({ controller, confirm });
  t.after(() => lease.lose("the test has ended"));

  now = 40;
  await once(asked, "query");
  now = 45;
  answers.dispatchEvent(new Event("answer"));
  await setImmediate();
  for (const [time, isLost] of /** @type {const} */ ([
    [89, false],
    [90, true],
  ])) {
    now = time;
    lease.check();
    assert.equal(controller.signal.aborted, isLost);
  }
});

test("a lease expires while the machine sleeps", async (t) => {
  t.mock.timers.enable({ apis: ["setInterval", "setTimeout"] });
  t.mock.method(performance, "now", () => 0);
  let unixMs = 0;
  t.mock.method(Date, "now", () => unixMs);
  const controller = new AbortController();
  const lease = new Lease();
  lease.extend(instant(), 10_000);
  lease.add({ controller, confirm: async () => true });

  unixMs = 60_000;
  t.mock.timers.tick(1_000);
  assert.equal(controller.signal.aborted, true);
});
