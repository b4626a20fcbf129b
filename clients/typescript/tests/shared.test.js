import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { test } from "node:test";
import { WebSocket } from "ws";

import { Zraft } from "../dist/index.js";
import { LIMITS } from "../dist/limits.js";
import { refuse, startNode } from "./mock.js";

/** @param {object} claims */
const jwt = (claims) => `e30.${Buffer.from(JSON.stringify(claims)).toString("base64url")}.signature`;

/**
 * Returns a client for a mock node, which answers each live query with the number of its socket, counted from 1.
 *
 * @param {import("node:test").TestContext} t
 * @param {Partial<import("../dist/index.js").ZraftOptions>} options
 * @param {(object | undefined)[]} errors the members of the first answers, where they are errors
 */
async function client(t, options, errors = []) {
  /** @type {WebSocket[]} */
  const sockets = [];
  const node = await startNode(
    (_, response) => refuse(response, 500),
    (socket) => {
      const result = sockets.push(socket);
      socket.on("message", (data) => {
        const { id, live } = JSON.parse(String(data));
        if (live) socket.send(JSON.stringify({ id, ...(errors.shift() ?? { result }) }));
      });
    },
  );
  t.after(node.stop);
  const limits = { ...LIMITS, connectMs: 60_000, silenceMs: 60_000 };
  const zraft = new Zraft({ nodes: [node.url], WebSocket, limits, ...options });
  const queries = /** @type {AsyncGenerator<unknown, void>[]} */ ([]);
  /** Starts a query, and returns its first answer. */
  const start = async (cluster = "seats") => {
    const query = zraft.live(cluster, "free");
    queries.push(query);
    return (await query.next()).value;
  };
  t.after(() => Promise.all(queries.map((query) => query.return())));
  return { sockets, queries, start };
}

test("live queries share a socket, move to the next one together, and close it after the last", async (t) => {
  const { sockets, queries, start } = await client(t, { token: "secret" });
  assert.deepEqual(await Promise.all([start(), start()]), [1, 1]);
  sockets[0].terminate();
  for (const query of queries) assert.equal((await query.next()).value, 2);
  await queries[0].return();
  assert.equal(await start(), 2);
  await Promise.all([once(sockets[1], "close"), ...queries.map((query) => query.return())]);
  assert.equal(await start(), 3);
  assert.equal(await start("other"), 4);
});

test("live queries beyond the limit of a socket get another one", async (t) => {
  for (const [token, limit] of /** @type {const} */ ([
    ["secret", 256],
    [undefined, 16],
  ])) {
    const { start } = await client(t, { token });
    assert.deepEqual(await Promise.all(Array.from({ length: limit }, () => start())), Array(limit).fill(1));
    assert.equal(await start(), 2);
  }
});

test("a live query shares the socket of an older token, but not that of another user", async (t) => {
  let claims = { sub: "ann", exp: 4e9 };
  const { start } = await client(t, { token: () => jwt(claims) });
  assert.equal(await start(), 1);
  claims = { sub: "ann", exp: 5e9 };
  assert.equal(await start(), 1);
  claims = { sub: "bob", exp: 5e9 };
  assert.equal(await start(), 2);
});

test("on a shared socket, a transient error is retried and a final one ends only its query", async (t) => {
  const problem = (/** @type {number} */ status) => ({ error: { status, detail: "no" }, ended: status !== 429 });
  const { start } = await client(t, {}, [undefined, problem(429), problem(503), undefined, problem(403)]);
  assert.deepEqual([await start(), await start()], [1, 1]);
  await assert.rejects(start(), { status: 403 });
  assert.equal(await start(), 1);
});

test("a live query uses an event stream if a proxy refuses sockets", async (t) => {
  const node = await startNode(({ headers }, response) => {
    if (headers.upgrade) refuse(response, 400);
    else if (headers.accept !== "text/event-stream") response.end("{}");
    else response.writeHead(200, { "content-type": "text/event-stream" }).write("data: 7\n\n");
  });
  t.after(node.stop);
  const limits = { ...LIMITS, connectMs: 60_000 };
  const answers = new Zraft({ nodes: [node.url], WebSocket, limits }).live("seats", "free");
  assert.equal((await answers.next()).value, 7);
  await answers.return();
});

test("a live query uses an event stream only until a late socket is open", async (t) => {
  const closed = new EventEmitter();
  const node = await startNode(
    (_, response) => {
      response.writeHead(200, { "content-type": "text/event-stream" }).write('data: "stream"\n\n');
      response.on("close", () => closed.emit("stream"));
    },
    (socket) => socket.on("message", (data) => socket.send(`{"id":${JSON.parse(String(data)).id},"result":"socket"}`)),
  );
  t.after(node.stop);
  let isBlocked = true;
  /** Never opens while it is blocked. */
  class Blocked extends EventTarget {
    /** @param {string} url @param {string[]} protocols */
    constructor(url, protocols) {
      super();
      // biome-ignore lint/correctness/noConstructorReturn: the client creates its sockets with `new`.
      if (!isBlocked) return /** @type {any} */ (new WebSocket(url, protocols));
    }
    close() {}
  }
  const limits = { ...LIMITS, connectMs: 50 };
  const answers = new Zraft({ nodes: [node.url], WebSocket: Blocked, limits }).live("seats", "free");
  assert.equal((await answers.next()).value, "stream");
  [isBlocked, limits.connectMs] = [false, 60_000];
  const [, { value }] = await Promise.all([once(closed, "stream"), answers.next()]);
  assert.equal(value, "socket");
  await answers.return();
});
