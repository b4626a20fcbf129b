// Sessions on slow links.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { test } from "node:test";
import { WebSocket } from "ws";

import { Zraft } from "../dist/index.js";
import { LIMITS } from "../dist/limits.js";
import { startNode } from "./mock.js";

const STEP_BYTES = 128 << 10;

/**
 * Opens a session behind a proxy that pauses after each `STEP_BYTES`, until the client pings its quiet node. It does
 * that once for each silence, so a transfer ends only if each of its steps counts as progress.
 *
 * @param {import("node:test").TestContext} t
 */
async function throttled(t) {
  const node = await startNode(
    () => {},
    (socket) =>
      socket.on("message", (data) => {
        const { id, query, arguments: args } = JSON.parse(String(data));
        if (query !== undefined) socket.send(JSON.stringify({ id, result: args[0].repeat(args[1]) }));
      }),
  );
  /** @type {import("node:net").Socket[]} */
  const ends = [];
  let leftBytes = STEP_BYTES;
  /** @type {(source: import("node:net").Socket, target: import("node:net").Socket) => void} */
  const forward = (source, target) => {
    ends.push(source.on("error", () => {}));
    source.on("data", (part) => {
      target.write(part);
      leftBytes -= part.length;
      if (leftBytes <= 0 && part.length > 1_000) source.pause();
    });
  };
  const proxy = createServer((client) => {
    const upstream = connect(Number(new URL(node.url).port), "127.0.0.1");
    forward(client, upstream);
    forward(upstream, client);
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");

  class Spy extends WebSocket {
    /** @override @param {[any, any?]} args */
    send(...args) {
      super.send(...args);
      if (args[0] !== '{"id":0,"ping":true}') return;
      leftBytes = STEP_BYTES;
      for (const end of ends) end.resume();
    }
  }
  const { port } = /** @type {import("node:net").AddressInfo} */ (proxy.address());
  const limits = { ...LIMITS, tickMs: 2, silenceMs: 60_000 };
  const session = await new Zraft({ nodes: [`http://127.0.0.1:${port}`], WebSocket: Spy, limits }).session("seats");
  t.after(() => {
    session.close();
    for (const end of ends) end.destroy();
    proxy.close();
    node.stop();
  });
  return session;
}

test("an answer that is arriving is progress", { timeout: 20_000 }, async (t) => {
  const session = await throttled(t);
  assert.equal(String(await session.query("repeat", ["x", 900_000])).length, 900_000);
});

test("a request that is leaving is progress", { timeout: 20_000 }, async (t) => {
  const session = await throttled(t);
  assert.equal(await session.query("repeat", ["€".repeat(300_000), 0]), "");
});

test("with a browser's WebSocket, a send buffer that drains is progress", async (t) => {
  t.mock.timers.enable({ apis: ["setInterval"] });
  let unsentBytes = 0;
  class BrowserSocket extends EventTarget {
    protocol = "zraft.2";
    constructor() {
      super();
      queueMicrotask(() => this.dispatchEvent(new Event("open")));
    }
    get bufferedAmount() {
      return unsentBytes;
    }
    /** @param {string} text */
    send(text) {
      unsentBytes += text.length;
    }
    close() {}
  }
  const close = t.mock.method(BrowserSocket.prototype, "close");
  const session = await new Zraft({ nodes: ["http://127.0.0.1:1"], WebSocket: BrowserSocket }).session("seats");
  t.after(() => session.close());
  session.query("free", ["x".repeat(2_000_000)]).catch(() => {});

  for (let second = 0; second < 10; second += 1) {
    t.mock.timers.tick(1_000);
    unsentBytes -= 100_000;
  }
  t.mock.timers.tick(5_000);
  assert.equal(close.mock.callCount(), 0);
  t.mock.timers.tick(1_000);
  assert.equal(close.mock.callCount(), 1);
});
