// Tests the client against three real nodes while the leader is killed. `check` runs it with a built `zraft` binary.

import assert from "node:assert/strict";
import { WebSocket } from "ws";

import { Nodes, until } from "../../../tests/web/console/nodes.js";
import { Zraft } from "../dist/index.js";

const CALLS = 60;

const nodes = await Nodes.start(3, { hasTokens: true });
try {
  await nodes.zraft("create", "--service", "seats", ...nodes.peers("seats"));
  for (const backend of ["kv", "lock"]) await nodes.zraft("create", "--backend", backend, ...nodes.peers(backend));
  for (const cluster of ["seats", "kv", "lock"]) await nodes.untilReady(cluster);
  const token = await nodes.token("alice");
  const leader = await nodes.leaderOf("seats");
  // Try the leader's node first.
  const urls = [...nodes.urls.slice(leader), ...nodes.urls.slice(0, leader)];
  // A client stays with the node that has last answered it, so only a new one is sure to begin with the first.
  const connect = () => new Zraft({ nodes: urls, token, timeoutMs: 30_000, WebSocket });
  const zraft = connect();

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
  const session = await connect().session("seats", { onEvent: ({ type }) => events.push(type) });
  await session.call("here", ["rustconf"]);
  assert.equal(await zraft.query("seats", "present", ["rustconf"]), 1);
  await assert.rejects(session.call("hold", ["hi 😀".slice(0, 4), 1]), { status: 400, applied: "no" });
  await assert.rejects(session.call("hold", ["x".repeat(3 << 20), 1]), { status: 413, applied: "no" });
  // The node refuses this call, which consumes a sequence number.
  await assert.rejects(session.call("hold", ["rustconf", "two"]), { status: 400, applied: "no" });
  assert.equal((await session.live("present", ["rustconf"]).next()).value, 1);

  const kv = zraft.kv("kv");
  const kvSession = await kv.session();
  const index = await kvSession.put("members/ann", "x".repeat(300), { ephemeral: true });
  const members = kvSession.livePrefix("members/");
  assert.deepEqual((await members.next()).value?.entries, [await kv.get("members/ann")]);
  assert.equal((await kv.compareAndSet("members/ann", index - 1, null)).current.session, kvSession.id);
  await assert.rejects(kv.put("", "v"), { status: 422, detail: /a key has/ });
  await assert.rejects(zraft.kv("seats").put("k", "v"), /runs a service/);
  await assert.rejects(zraft.call("kv", "hold"), /backend/);

  const [holder, waiter] = await Promise.all([connect().locks("lock"), zraft.locks("lock")]);
  const lock = await holder.acquire("door");
  assert.equal(await waiter.tryAcquire("door"), undefined);
  const impatient = new AbortController();
  const given = waiter.acquire("door", { signal: impatient.signal });
  const waiting = async () => (await zraft.jsonBackend("lock").query({ holder: "door" })).held_by.waiting;
  await until("it is in the queue", async () => (await waiting()) === 1);
  impatient.abort(new Error("no longer wanted"));
  await assert.rejects(given, /no longer wanted/);
  await until("it has left the queue", async () => (await waiting()) === 0);
  const nextLock = waiter.acquire("door");
  await until("it is in the queue again", async () => (await waiting()) === 1);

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
  assert.match(events.join(" "), /^(suspended resumed ?)+$/);
  assert.equal(session.state, "open");
  assert.equal(await zraft.query("seats", "present", ["rustconf"]), 1, "the session has resumed on another node");

  assert.ok(lock.signal.aborted, "the lock's socket was lost");
  await lock.release();
  assert.ok((await nextLock).token > lock.token);
  assert.ok((await kv.compareAndSet("members/bob", null, "v")).isDone);
  assert.equal((await members.next()).value?.entries.length, 2, "the prefix is followed at another node");
  for (const each of [session, kvSession, holder, waiter]) each.close();
  await until("an ephemeral entry is gone", async () => (await kv.list("members/")).length === 1);
  await until("a closed session is gone", async () => (await zraft.query("seats", "present", ["rustconf"])) === 0);
  console.log(
    `${2 * CALLS} calls have run once each while the leader was killed; the live query saw ${sold.length} answers`,
  );
} finally {
  await nodes.stop();
}
