// Follows the streams of the test components on three real nodes, with the driver that the command line names.

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";

import { Nodes } from "../../../tests/web/console/nodes.js";
import { Driver, inTime } from "../runner/driver.js";
import { check } from "../runner/values.js";

/** Each is in `tests/components`, and its cluster has its name. */
const COMPONENTS = { courier: "--service", ticker: "--backend" };

/** Only a failing scenario reaches this timeout. */
const SCENARIO_TIMEOUT_MS = 300_000;

/** The scenarios share the clusters, and run in this order. */
const SCENARIOS = {
  async "entries arrive in order, from now, from a cursor and from the start"() {
    await begin("courier");
    await note(1);
    await follow("now", "notes");
    const before = await run({ do: "cursor", name: "now" });
    for (const id of [2, 3, 4]) await note(id);

    const entries = [await nextNote("now", 2), await nextNote("now", 3), await nextNote("now", 4)];
    assert.ok(entries[0].index < entries[1].index && entries[1].index < entries[2].index, "the indexes grow");
    assert.ok(Math.abs(entries[0].timeMs - Date.now()) < 3_600_000, "the time is in milliseconds");
    assert.equal(await run({ do: "cursor", name: "now" }), entries[2].cursor);

    await follow("before", "notes", before);
    assert.deepEqual(await nextNote("before", 2), entries[0]);
    await follow("middle", "notes", entries[1].cursor);
    assert.deepEqual(await nextNote("middle", 4), entries[2]);
    // No earlier scenario has written notes.
    await follow("start", "notes", "start");
    for (const id of [1, 2, 3, 4]) await nextNote("start", id);
  },

  async "a table's changes are a stream"() {
    await begin("courier");
    await follow("items", "items");
    await run({ do: "call", function: "put", arguments: ["a", 7] });
    check(await run({ do: "next", name: "items" }), { events: [{ table: "items", key: "a", row: { value: 7 } }] });
  },

  async "a backend's events are bytes"() {
    await begin("ticker");
    await run({ do: "use", name: "backend" });
    await follow("ticks", "ticks");
    for (const bytes of [[0, 255], [97]]) {
      await run({ do: "call", function: "write", arguments: [{ $bytes: [1, ...bytes] }] });
    }
    check(await run({ do: "next", name: "ticks" }), { events: ["\u0000ÿ"] });
    check(await run({ do: "next", name: "ticks" }), { events: ["a"] });
  },

  async "a cursor from another timeline has expired"() {
    await begin("courier");
    await follow("notes", "notes");
    const cursor = await run({ do: "cursor", name: "notes" });
    assert.match(cursor, /^[0-9a-f]{16}-/);
    const foreign = (cursor.startsWith("1") ? "2" : "1") + cursor.slice(1);
    await refused("notes", foreign, 410, "cursor-expired");
  },

  async "a stream is only for its readers, and must exist"() {
    await begin("courier");
    await refused("audit", "now", 403, "stream-forbidden");
    await refused("missing", "now", 404, "no-such-stream");

    await run({ do: "set", token: await nodes.zraft("token", "audrey", "--claim", "role=auditor") });
    await follow("audit", "audit");
    await run({ do: "call", function: "audit", arguments: ["checked"] });
    const { events } = await run({ do: "next", name: "audit" });
    assert.match(JSON.stringify(events), /"checked"/);
  },

  async "a stream resumes when its node is killed"() {
    await begin("courier");
    await follow("notes", "notes");
    // The client chooses its node, so each is killed in turn. The leader is among them.
    for (const number of nodes.urls.keys()) {
      const ids = [10, 11, 12].map((id) => id + 10 * number);
      await nodes.kill(number);
      for (const id of ids) await note(id);
      for (const id of ids) await nextNote("notes", id);
      await nodes.startNode(number);
      await nodes.untilReady("courier");
    }
    await note(99);
    await nextNote("notes", 99);
  },
};

function run(command) {
  return driver.run(command);
}

/** Creates a client for a user without claims. */
async function begin(cluster) {
  await run({ do: "begin", nodes: nodes.urls, cluster });
  await run({ do: "set", token: await nodes.token("alice") });
}

function follow(name, stream, after) {
  return run({ do: "follow", name, stream, after });
}

async function refused(stream, after, status, type) {
  const outcome = await driver.start({ do: "follow", name: "refused", stream, after });
  check(outcome, { error: { status, type: `urn:zraft:problem:${type}` } });
}

function note(id) {
  return run({ do: "call", function: "note", arguments: [id, `note ${id}`] });
}

/** Returns the next entry of a stream, which must have exactly this note. */
async function nextNote(name, id) {
  const entry = await run({ do: "next", name });
  assert.deepEqual(entry.events, [{ id, text: `note ${id}` }]);
  return entry;
}

const [program, ...args] = process.argv.slice(2);
if (program === undefined) throw new Error("name the command that starts a client's driver");

const nodes = await Nodes.start(3, { hasTokens: true });
const driver = new Driver(program, args);
try {
  for (const [name, kind] of Object.entries(COMPONENTS)) {
    const file = fileURLToPath(new URL(`../../../tests/components/${name}.wasm`, import.meta.url));
    await nodes.zraft("create", kind, file, ...nodes.peers(name));
    await nodes.untilReady(name);
  }

  for (const [name, play] of Object.entries(SCENARIOS)) {
    const playing = play().then(() => run({ do: "finish" }));
    await inTime(playing, SCENARIO_TIMEOUT_MS).catch((cause) => {
      throw new Error(`FAILED: ${name}`, { cause });
    });
  }
  console.log(`${Object.keys(SCENARIOS).length} scenarios passed on real nodes`);
} finally {
  driver.stop();
  await nodes.stop();
}
