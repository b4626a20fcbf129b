// Tests streams of events against mock nodes, where the conformance suite cannot look.

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { Readable } from "node:stream";
import { test } from "node:test";

import { CursorExpiredError, NoSuchStreamError, StreamForbiddenError, Zraft } from "../dist/index.js";
import { LIMITS } from "../dist/limits.js";
import { refuse, startNode } from "./mock.js";

const PROGRESS = 'event: progress\ndata: {"cursor": "a-0"}\n\n';
const MIB = "x".repeat(1 << 20);

/**
 * @param {number} index
 * @param {unknown[]} events
 */
function entry(index, ...events) {
  return `data: ${JSON.stringify({ cursor: `a-${index}`, index, time_ms: 5, events })}\n\n`;
}

/**
 * Starts a node that answers with the parts for the cursor in a request, as fast as the client reads them, and then
 * keeps the response open.
 *
 * @param {import("node:test").TestContext} t
 * @param {(after: string | undefined) => Iterable<string>} parts
 */
async function streaming(t, parts) {
  /** @type {Promise<unknown>[]} */
  const closed = [];
  const node = await startNode((request, response) => {
    closed.push(once(response, "close"));
    response.writeHead(200, { "content-type": "text/event-stream" });
    Readable.from(parts(request.url?.split("after=")[1]), { highWaterMark: 1 }).pipe(response, { end: false });
  });
  t.after(node.stop);
  return { nodes: [node.url], closed };
}

test("problems have their own classes", async (t) => {
  for (const [status, name, Class] of /** @type {const} */ ([
    [403, "stream-forbidden", StreamForbiddenError],
    [404, "no-such-stream", NoSuchStreamError],
    [410, "cursor-expired", CursorExpiredError],
  ])) {
    const problem = { status, type: `urn:zraft:problem:${name}`, detail: "refused" };
    const refusing = await startNode((_, response) => refuse(response, status, problem));
    t.after(refusing.stop);
    await assert.rejects(new Zraft({ nodes: [refusing.url] }).events("courier", "notes"), Class);

    const { nodes } = await streaming(t, () => [PROGRESS, `event: problem\ndata: ${JSON.stringify(problem)}\n\n`]);
    const stream = await new Zraft({ nodes }).events("courier", "notes");
    await assert.rejects(stream.next(), Class);
  }
});

test("an entry can have 32 MiB", async (t) => {
  const events = Array(32).fill(MIB);
  const { nodes } = await streaming(t, () => [PROGRESS, entry(1, ...events)]);
  const stream = await new Zraft({ nodes }).events("courier", "notes");
  t.after(() => stream.close());
  assert.deepEqual((await stream.next()).value, { cursor: "a-1", index: 1, timeMs: 5, events });
});

test("a node waits for a reader who has stopped, who later resumes and misses nothing", async (t) => {
  // The lead is far more than the buffers of a socket hold.
  const [count, maxLead] = [96, 64];
  let sent = 0;
  const { nodes, closed } = await streaming(t, function* (after) {
    const first = after === "now" ? 0 : Number(after?.slice("a-".length));
    yield PROGRESS.replace("a-0", `a-${first}`);
    for (sent = first + 1; sent <= count; sent += 1) yield entry(sent, MIB);
  });
  const limits = { ...LIMITS, streamSilenceMs: 2_000 };
  const stream = await new Zraft({ nodes, limits }).events("courier", "notes");
  t.after(() => stream.close());

  await closed[0];
  assert.ok(sent < maxLead, `the node has sent ${sent} entries`);
  assert.equal(stream.cursor, "a-0");

  limits.streamSilenceMs = LIMITS.streamSilenceMs;
  for (let index = 1; index <= count; index += 1) assert.equal((await stream.next()).value?.index, index);
});

test("leaving a loop or aborting releases the connection and the signal, despite unread entries", async (t) => {
  const { nodes, closed } = await streaming(t, () => [PROGRESS + entry(1) + entry(2)]);
  const [zraft, controller] = [new Zraft({ nodes }), new AbortController()];
  const { signal } = controller;

  const left = await zraft.events("courier", "notes", { signal });
  for await (const _ of left) break;
  await closed[0];
  assert.deepEqual([left.cursor, (await left.next()).done], ["a-1", true]);

  const aborted = await zraft.events("courier", "notes", { signal });
  controller.abort(new Error("no longer wanted"));
  await closed[1];
  await assert.rejects(aborted.next(), /no longer wanted/);
  await assert.rejects(zraft.events("courier", "notes", { signal }), /no longer wanted/);
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});

test("opening can be aborted while the token function hangs", async (t) => {
  const { nodes } = await streaming(t, () => [PROGRESS]);
  const controller = new AbortController();
  const token = () => new Promise(() => setImmediate(() => controller.abort(new Error("no longer wanted"))));
  const opening = new Zraft({ nodes, token }).events("courier", "notes", { signal: controller.signal });
  await assert.rejects(opening, /no longer wanted/);
});
