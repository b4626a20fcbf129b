// HTTP requests on slow links, with a mock of `fetch` and in simulated time.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { Zraft } from "../dist/index.js";

/** @type {(ms: number, signal: AbortSignal) => Promise<void>} */
const delay = (ms, signal) =>
  new Promise((resolve, reject) => {
    if (Number.isFinite(ms)) setTimeout(resolve, ms);
    signal.addEventListener("abort", () => reject(signal.reason));
  });

/**
 * Makes a call with a timeout of 10 s. Returns its result or `"failed"`, when that was, and when it reached node `b`.
 *
 * @param {import("node:test").TestContext} t
 * @param {string} argument
 * @param {(path: string, signal: AbortSignal) => Promise<Response>} answer the responses of node `a`
 */
async function call(t, argument, answer) {
  let now = 0;
  /** @type {{ result?: unknown, endedAt?: number, resentAt?: number }} */
  const outcome = {};
  t.mock.timers.enable({ apis: ["setTimeout"] });
  t.mock.method(performance, "now", () => now);
  t.mock.method(globalThis, "fetch", async (/** @type {string} */ url, /** @type {any} */ { signal }) => {
    const { host, pathname } = new URL(url);
    if (host === "a") return answer(pathname, signal);
    outcome.resentAt ??= now;
    return new Response('"b"');
  });
  new Zraft({ nodes: ["http://a", "http://b"] })
    .call("seats", "hold", [argument])
    .catch(() => "failed")
    .then((result) => Object.assign(outcome, { result, endedAt: now }));
  for (await setImmediate(); outcome.endedAt === undefined; await setImmediate()) {
    now += 250;
    t.mock.timers.tick(250);
  }
  return outcome;
}

/** @type {(digits: number, stallsAfter?: number) => Parameters<typeof call>[2]} One digit arrives per second. */
const download =
  (digits, stallsAfter = digits) =>
  async (_, signal) => {
    let sent = 0;
    /** @param {ReadableStreamDefaultController} body */
    const pull = async (body) => {
      await delay(sent < stallsAfter ? 1_000 : Number.POSITIVE_INFINITY, signal);
      body.enqueue(new TextEncoder().encode("7"));
      if (++sent === digits) body.close();
    };
    return new Response(new ReadableStream({ pull }));
  };

/** @type {(ms: number, isFrozen?: boolean) => Parameters<typeof call>[2]} The request takes `ms` to arrive. */
const upload = (ms, isFrozen) => async (path, signal) => {
  if (isFrozen || path !== "/livez") await delay(ms, signal);
  return new Response("7");
};

const LARGE = "x".repeat(900_000);

for (const [name, argument, answer, outcome] of /** @type {const} */ ([
  ["a download that advances is not resent", "", download(8), { result: 77_777_777, endedAt: 8_000 }],
  ["a download that stalls fails over", "", download(8, 2), { result: "b", endedAt: 7_000, resentAt: 7_000 }],
  ["the deadline ends a download", "", download(60), { result: "failed", endedAt: 10_000 }],
  ["an upload to a node that responds is not resent", LARGE, upload(8_000), { result: 7, endedAt: 8_000 }],
  [
    "an upload to a frozen node fails over",
    LARGE,
    upload(8_000, true),
    { result: "b", endedAt: 5_000, resentAt: 5_000 },
  ],
  ["a small request without an answer fails over", "", upload(8_000), { result: "b", endedAt: 5_000, resentAt: 5_000 }],
  ["the deadline ends an upload", LARGE, upload(60_000), { result: "failed", endedAt: 10_000 }],
])) {
  test(name, async (t) => assert.deepEqual(await call(t, argument, answer), outcome));
}
