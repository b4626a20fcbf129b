import assert from "node:assert/strict";
import { test } from "node:test";

import { Zraft, ZraftError } from "../dist/index.js";
import { refuse, startNode } from "./mock.js";

/**
 * A client of mock nodes, which stop with the test.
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

test("a call has its arguments, the token and a request ID", async (t) => {
  const zraft = await client(t, (request, response) => {
    const { authorization, "idempotency-key": id, "zraft-timeout-ms": timeout } = request.headers;
    response.end(JSON.stringify([request.method, request.url, request.text, authorization, id, timeout]));
  });
  const args = { event: "a", seats: 2n ** 60n, note: undefined };
  assert.deepEqual(await zraft.call("seats", "set-capacity", args, { requestId: "r 1", timeoutMs: 20_000 }), [
    "POST",
    "/v1/seats/call/set-capacity",
    '{"event":"a","seats":"1152921504606846976"}',
    "Bearer secret",
    "r 1",
    "10000",
  ]);
  const ids = await Promise.all([1, 2].map(async () => /** @type {string[]} */ (await zraft.call("seats", "hold"))[4]));
  assert.match(ids[0] ?? "", /^[0-9a-f]{32}$/);
  assert.notEqual(ids[0], ids[1]);
  await assert.rejects(zraft.call("seats", "hold", [], { requestId: "é" }), TypeError);
});

test("a call whose connection breaks goes on at another node, with the same request ID", async (t) => {
  /** @type {unknown[]} */
  const ids = [];
  const zraft = await client(
    t,
    (request) => {
      ids.push(request.headers["idempotency-key"]);
      request.socket.destroy();
    },
    (request, response) => {
      ids.push(request.headers["idempotency-key"]);
      response.end("7");
    },
  );
  assert.equal(await zraft.call("seats", "hold", ["a", 1]), 7);
  assert.equal(ids.length, 2);
  assert.equal(ids[0], ids[1]);
  assert.equal(await zraft.query("seats", "free", ["a"]), 7);
  assert.equal(ids.length, 3, "the node that has failed is not asked again");
});

test("a silent node is given up for another one", async (t) => {
  const zraft = await client(
    t,
    () => {},
    (_, response) => response.end("7"),
  );
  assert.equal(await zraft.query("seats", "free", ["a"], { timeoutMs: 2_000 }), 7);
});

test("a node that is busy is left alone for as long as it says", async (t) => {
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

test("errors say what was wrong and whether anything may have been applied", async (t) => {
  let requests = 0;
  const zraft = await client(t, (request, response) => {
    requests += 1;
    const name = request.url?.split("/").pop();
    if (name === "returned") refuse(response, 422, { error: { left: 2 } });
    else if (name === "arguments") refuse(response, 400);
    else if (name === "lost") request.socket.destroy();
    else refuse(response, 504, { applied: "maybe" });
  });
  const call = (/** @type {string} */ name) => zraft.call("seats", name, [], { timeoutMs: 1_000 });
  await assert.rejects(call("returned"), failsWith({ status: 422, error: { left: 2 }, applied: "no" }));
  await assert.rejects(call("arguments"), failsWith({ status: 400, detail: "status 400", applied: "no" }));
  assert.equal(requests, 2, "these are not repeated");
  await assert.rejects(call("late"), failsWith({ status: 504, applied: "maybe" }));
  assert.ok(requests > 3, "this one is");
  await assert.rejects(call("lost"), failsWith({ applied: "maybe" }));
  await assert.rejects(zraft.query("seats", "lost", [], { timeoutMs: 100 }), failsWith({ applied: "no" }));
});

test("the failures of earlier calls do not keep a new one from being sent", async (t) => {
  const zraft = await client(t, (request, response) =>
    request.url?.endsWith("/free") ? response.end("7") : refuse(response, 503),
  );
  // Each failure doubles the pause, up to between one and two seconds.
  const failing = Array.from({ length: 8 }, () => zraft.query("seats", "sold", [], { timeoutMs: 900 }));
  await Promise.all(failing.map((query) => assert.rejects(query, failsWith({ status: 503 }))));
  assert.equal(await zraft.query("seats", "free", [], { timeoutMs: 900 }), 7);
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

test("what a lost answer may have applied stays in doubt if the next node refuses the token", async (t) => {
  const zraft = await client(
    t,
    (request) => request.socket.destroy(),
    (_, response) => refuse(response, 401),
  );
  await assert.rejects(zraft.call("seats", "hold"), failsWith({ status: 401, applied: "maybe" }));
});

test("a node without the cluster is passed over, and all of them are an error", async (t) => {
  const zraft = await client(
    t,
    (_, response) => refuse(response, 404),
    (request, response) => (request.url?.startsWith("/v1/seats/") ? response.end("7") : refuse(response, 404)),
  );
  assert.equal(await zraft.query("seats", "free"), 7);
  await assert.rejects(zraft.query("other", "free"), failsWith({ status: 404 }));
});

test("a call can be given up", async (t) => {
  const controller = new AbortController();
  const zraft = await client(t, () => controller.abort(new Error("no longer wanted")));
  await assert.rejects(zraft.call("seats", "hold", [], { signal: controller.signal }), /no longer wanted/);
});

test("nodes have addresses of HTTP", () => {
  assert.throws(() => new Zraft({ nodes: [] }), TypeError);
  assert.throws(() => new Zraft({ nodes: ["seats@127.0.0.1:7400"] }), TypeError);
});
