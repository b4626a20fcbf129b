// Tests the client against three real nodes while the leader is killed. `check` runs it with a built `zraft` binary.

import assert from "node:assert/strict";
import { WebSocket } from "ws";

import { Nodes, until } from "../../../tests/web/console/nodes.js";
import { Zraft } from "../dist/index.js";

const CALLS = 60;

const nodes = await Nodes.start(3, { hasTokens: true });
try {
  await nodes.zraft("create", "--service", "seats", ...nodes.peers("seats"));
  const token = await nodes.token("alice");
  const leader = await nodes.leaderOf("seats");
  // Try the leader's node first.
  const urls = [...nodes.urls.slice(leader), ...nodes.urls.slice(0, leader)];
  const zraft = new Zraft({ nodes: urls, token, timeoutMs: 30_000, WebSocket });

  /** @type {number[]} */
  const sold = [];
  const following = (async () => {
    for await (const answer of zraft.live("seats", "sold", { event: "rustconf" })) {
      sold.push(Number(answer));
      if (answer === CALLS) return;
    }
  })();

  /** @type {string[]} */
  const events = [];
  const session = await zraft.session("seats", { onEvent: ({ type }) => events.push(type) });
  await session.call("here", ["rustconf"]);
  assert.equal(await zraft.query("seats", "present", ["rustconf"]), 1);
  await assert.rejects(session.call("hold", ["hi 😀".slice(0, 4), 1]), { status: 400, applied: "no" });
  await assert.rejects(session.call("hold", ["x".repeat(3 << 20), 1]), { status: 413, applied: "no" });
  // The node refuses this call, which consumes a sequence number.
  await assert.rejects(session.call("hold", ["rustconf", "two"]), { status: 400, applied: "no" });
  assert.equal((await session.live("present", ["rustconf"]).next()).value, 1);

  let killing;
  for (let number = 0; number < CALLS; number += 1) {
    if (number === CALLS / 3) killing = nodes.kill(leader);
    const { id } = /** @type {{ id: number }} */ (await zraft.call("seats", "hold", ["rustconf", 1]));
    await zraft.call("seats", "confirm", [id]);
  }
  await killing;
  await following;
  assert.equal(await zraft.query("seats", "sold", ["rustconf"]), CALLS, "each call has run once");
  assert.equal(await zraft.query("seats", "free", ["rustconf"]), 100 - CALLS);
  assert.deepEqual(
    sold,
    [...new Set(sold)].sort((a, b) => a - b),
    "no answer comes twice or too late",
  );

  await session.call("hold", ["other", 1]);
  assert.deepEqual([events, session.state], [["suspended", "resumed"], "open"]);
  assert.equal(await zraft.query("seats", "present", ["rustconf"]), 1, "the session has resumed on another node");
  session.close();
  await until("a closed session is gone", async () => (await zraft.query("seats", "present", ["rustconf"])) === 0);
  console.log(
    `${2 * CALLS} calls have run once each while the leader was killed; the live query saw ${sold.length} answers`,
  );
} finally {
  await nodes.stop();
}
