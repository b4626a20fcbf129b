import assert from "node:assert/strict";
import { test } from "node:test";
import { WebSocket } from "ws";

import { Zraft } from "../dist/index.js";
import { startNode } from "./mock.js";

/**
 * Opens a session with a mock node.
 *
 * @param {import("node:test").TestContext} t
 * @param {(message: { id: number, live?: string, resume?: string }, send: (answer: object) => void, socket: WebSocket) => void} onMessage
 */
async function open(t, onMessage) {
  const node = await startNode(
    () => {},
    (socket) => {
      const send = (/** @type {object} */ answer) => socket.send(JSON.stringify(answer));
      socket.on("message", (data) => onMessage(JSON.parse(String(data)), send, socket));
    },
  );
  t.after(node.stop);
  /** @type {string[]} */
  const events = [];
  const zraft = new Zraft({ nodes: [node.url], WebSocket });
  const session = await zraft.session("seats", { onEvent: (event) => events.push(event.type) });
  t.after(() => session.close());
  return { session, events };
}

test("a session reports when it is suspended, resumed and ended", async (t) => {
  const { session, events } = await open(t, (message, send, socket) => {
    if (message.resume) {
      send({ id: 0, error: { status: 410, detail: "the session has expired", applied: "no" } });
      return;
    }
    send({ session: "opened", ticket: "7.a", timeout_ms: 10_000 });
    send({ session: "suspended" });
    send({ session: "resumed" });
    socket.close(1011);
  });
  await assert.rejects(session.call("hold"), /has expired/);
  assert.deepEqual([events, session.state], [["suspended", "resumed", "suspended", "ended"], "ended"]);
});

test("an error of the function ends a live query without `onError`", async (t) => {
  const { session } = await open(t, ({ id }, send) => send({ id, error: { status: 422, detail: "sold out" } }));
  const answers = session.live("free");
  await assert.rejects(answers.next(), /sold out/);
  assert.equal((await answers.next()).done, true);
});

test("unanswered calls are limited", async (t) => {
  const { session } = await open(t, () => {});
  const calls = Array.from({ length: 255 }, () => session.call("hold").catch(() => {}));
  await assert.rejects(session.call("hold"), { status: 429 });
  session.close();
  await Promise.all(calls);
});
