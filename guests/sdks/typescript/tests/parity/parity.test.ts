/** Compares the test cluster with a real node. `ZRAFT` names the binary. */

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { Cluster } from "zraft-service/testing";
import * as service from "./service.js";
import { checks } from "./tables.js";

const POLL_MS = 100;
const START_TIMEOUT_MS = 300_000;

const binary = resolve(process.env.ZRAFT ?? assert.fail("set ZRAFT to the zraft binary"));
const here = (path: string) => fileURLToPath(new URL(path, import.meta.url));
const dir = mkdtempSync(join(tmpdir(), "zraft-"));
const env = { ...process.env, ZRAFT_CERTS: join(dir, "data/certs") };
const zraft = (...args: string[]) => promisify(execFile)(binary, args, { cwd: dir, env });
const port = process.env.ZRAFT_TEST_PORT ?? (await freePort());
let stopNode = async () => {};
let token = "";

before(
  async () => {
    mkdirSync(join(dir, "node_modules"));
    symlinkSync(here("../.."), join(dir, "node_modules/zraft-service"));
    writeFileSync(join(dir, "package.json"), '{ "name": "parity", "dependencies": { "zraft-service": "*" } }');
    writeFileSync(join(dir, "service.ts"), `export * from ${JSON.stringify(here("service.js"))};`);
    await zraft("component", "build");

    const args = ["dev", "--nodes", "1", "--port", port, "--data", "data", "--service", "parity=service.wasm"];
    const node = spawn(binary, args, { cwd: dir, stdio: ["ignore", "ignore", "pipe"] });
    let log = "";
    node.stderr.on("data", (text) => (log += text));
    const exited = once(node, "exit");
    stopNode = async () => void (node.kill() && (await exited));
    while (!(await fetch(`http://127.0.0.1:${port}/readyz/parity`).catch(() => undefined))?.ok) {
      assert.equal(node.exitCode, null, log);
      await setTimeout(POLL_MS);
    }
    token = (await zraft("token", "ann")).stdout.trim();
  },
  { timeout: START_TIMEOUT_MS },
);

after(async () => {
  await stopNode();
  rmSync(dir, { recursive: true });
});

test("each expression has the same result in a test and on a node, or fails in both", async () => {
  const lines = readFileSync(here("corpus.txt"), "utf8").split("\n");
  const corpus = lines.filter((line) => line !== "" && !line.startsWith("#"));
  const wrong: string[] = [];
  for (const line of corpus) {
    const [source = "", expected] = line.split("  //=> ");
    const [tested, real] = await evaluate(source);
    const isRight = expected === undefined ? real.result !== "fails" : real.result === expected;
    if (tested.result !== real.result || !isRight) wrong.push(`${line}\n  test: ${tested.text}\n  node: ${real.text}`);
  }
  assert.equal(wrong.length, 0, wrong.join("\n"));
});

test("a test has no global that a node lacks", async () => {
  const names = JSON.stringify(Object.getOwnPropertyNames(globalThis));
  const [tested, real] = await evaluate(`${names}.filter((name) => globalThis[name] !== undefined)`);
  assert.deepEqual(JSON.parse(tested.text), JSON.parse(real.text));
});

test("tables behave on a node as in a test", async () => {
  for (const name of Object.keys(checks)) {
    const { ok, body } = await request("call/check", name);
    assert.ok(ok, `${name}: ${body}`);
  }
});

/** Returns the outcomes in the test cluster and on the node. The engines word their errors differently. */
async function evaluate(source: string) {
  const success = (text: string) => ({ result: text, text });
  const failure = (text: string) => ({ result: "fails", text });
  const { ok, body } = await request("query/evaluate", source);
  const real = ok ? success(JSON.parse(body)) : failure(body);
  try {
    return [success(new Cluster(service).call(service.evaluate, { source })), real] as const;
  } catch (error) {
    return [failure(String(error)), real] as const;
  }
}

async function request(route: string, argument: string) {
  const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
  const url = `http://127.0.0.1:${port}/v1/parity/${route}`;
  const response = await fetch(url, { method: "POST", headers, body: JSON.stringify([argument]) });
  return { ok: response.ok, body: await response.text() };
}

async function freePort(): Promise<string> {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as { port: number };
  await once(server.close(), "close");
  return String(port);
}
