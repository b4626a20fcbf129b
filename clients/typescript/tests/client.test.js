import assert from "node:assert/strict";
import { test } from "node:test";

import { Zraft, ZraftError } from "../dist/index.js";
import { refuse, startNode } from "./mock.js";

/**
 * Returns a client for mock nodes, which stop when the test ends.
 *
 * @param {import("node:test").TestContext} t
 * @param {Parameters<typeof startNode>[0][]} answers
 */
async function client(t, ...answers) {
  const nodes = await Promise.all(answers.map((answer) => startNode(answer)));
  t.after(() => nodes.forEach((node) => node.stop()));
  return new Zraft({ nodes: nodes.map(({ url }) => url), token: () => "secret" });
}

/** @param {Partial<ZraftError>} expected */
const failsWith = (expected) => (/** @type {unknown} */ error) => {
  assert.ok(error instanceof ZraftError, String(error));
  for (const [key, value] of Object.entries(expected)) {
    assert.deepEqual(error[/** @type {keyof ZraftError} */ (key)], value, `${key} of ${error}`);
  }
  return true;
};

test("a call that times out has its request ID, and may have been applied", async (t) => {
  const zraft = await client(t, () => {});
  const call = zraft.call("seats", "hold", [], { timeoutMs: 200 });
  await assert.rejects(call, { status: 0, applied: "maybe", requestId: /^[0-9a-f]{32}$/ });
  await assert.rejects(zraft.call("seats", "hold", [], { requestId: "é" }), TypeError);
});

test("a node is told how long to wait, and gets a token without the newline of its file", async (t) => {
  const node = await startNode(({ headers }, response) => {
    response.end(JSON.stringify([headers["zraft-timeout-ms"], headers.authorization]));
  });
  t.after(node.stop);
  const zraft = new Zraft({ nodes: [node.url], token: "secret\n", timeoutMs: 60_000 });
  assert.deepEqual(await zraft.call("seats", "hold"), ["10000", "Bearer secret"]);
});

test("calls whose request ID is null do not share one", async (t) => {
  const zraft = await client(t, ({ headers }, response) => response.end(JSON.stringify(headers["idempotency-key"])));
  const call = () => zraft.call("seats", "hold", [], /** @type {any} */ ({ requestId: null }));
  assert.notEqual(await call(), await call());
});

test("the client fails over from an unresponsive node", { timeout: 60_000 }, async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const zraft = await client(
    t,
    // An attempt gets half of the time.
    () => t.mock.timers.tick(30_000),
    (_, response) => response.end("7"),
  );
  assert.equal(await zraft.query("seats", "free", ["a"], { timeoutMs: 60_000 }), 7);
});

test("Retry-After is respected", async (t) => {
  let refusedAt = 0;
  const zraft = await client(t, (_, response) => {
    if (refusedAt === 0) {
      refusedAt = performance.now();
      refuse(response, 429, {}, { "retry-after": "0.3" });
    } else {
      response.end(String(performance.now() - refusedAt));
    }
  });
  assert.ok(/** @type {number} */ (await zraft.call("seats", "hold")) >= 295);
});

test("the failures of earlier calls do not keep a new one from being sent", async (t) => {
  const zraft = await client(t, (request, response) =>
    request.url?.endsWith("/free") ? response.end("7") : refuse(response, 503),
  );
  // Time stands still, and the timeout is shorter than any backoff.
  t.mock.timers.enable({ apis: ["setTimeout"] });
  t.mock.method(performance, "now", () => 0);
  const failing = Array.from({ length: 8 }, () => zraft.query("seats", "sold", [], { timeoutMs: 20 }));
  await Promise.all(failing.map((query) => assert.rejects(query, failsWith({ status: 503 }))));
  assert.equal(await zraft.query("seats", "free", [], { timeoutMs: 20 }), 7);
});

test("a new call waits for a node that has asked for a pause", async (t) => {
  let requests = 0;
  const zraft = await client(t, (_, response) => {
    requests += 1;
    refuse(response, 429, {}, { "retry-after": "60" });
  });
  await assert.rejects(zraft.call("seats", "hold"), failsWith({ status: 429 }));
  await assert.rejects(zraft.call("seats", "hold"), /asked for a longer pause/);
  assert.equal(requests, 1);
});

test("a call can be aborted", async (t) => {
  const controller = new AbortController();
  const zraft = await client(t, () => controller.abort(new Error("no longer wanted")));
  await assert.rejects(zraft.call("seats", "hold", [], { signal: controller.signal }), /no longer wanted/);
});

test("nodes must be HTTP URLs", () => {
  assert.throws(() => new Zraft({ nodes: [] }), TypeError);
  assert.throws(() => new Zraft({ nodes: ["seats@127.0.0.1:7400"] }), TypeError);
});
