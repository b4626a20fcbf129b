import assert from "node:assert/strict";
import { test } from "node:test";

import { EventParser } from "../dist/events.js";
import { Zraft } from "../dist/index.js";
import { startNode } from "./mock.js";

test("events are parsed at any chunk size", () => {
  const text = 'retry: 500\nid: 7\ndata: {"a":"é: b"}\n\n:\n\nevent: problem\r\ndata:1\r\ndata: 2\r\n\r\n';
  for (let size = 1; size <= text.length; size += 1) {
    const parser = new EventParser();
    const events = [];
    for (let at = 0; at < text.length; at += size) events.push(...parser.push(text.slice(at, at + size)));
    assert.deepEqual(events, [
      { name: "", data: '{"a":"é: b"}' },
      { name: "problem", data: "1\n2" },
    ]);
  }
});

test("a live query needs the names of its arguments, and can be aborted", async (t) => {
  const node = await startNode((request, response) => {
    response.writeHead(200, { "content-type": "text/event-stream" }).write(`data: "${request.url}"\n\n`);
  });
  t.after(node.stop);
  const zraft = new Zraft({ nodes: [node.url], shareSocket: false });
  await assert.rejects(zraft.live("seats", "free", ["a"]).next(), TypeError);
  const controller = new AbortController();
  const answers = zraft.live("seats", "free", { seats: 2, limit: undefined }, { signal: controller.signal });
  assert.equal((await answers.next()).value, "/v1/seats/query/free?seats=2");
  const next = answers.next();
  controller.abort(new Error("no longer wanted"));
  await assert.rejects(next, /no longer wanted/);
});
