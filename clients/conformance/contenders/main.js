// Lets programs in several languages contend for one lock, while leaders and holders are killed. `run` starts it.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";

import { Nodes, until } from "../../../tests/web/console/nodes.js";
import { Resource } from "./resource.js";

const CLUSTER = "lock";

/** A holder is killed in the middle of its steps. */
const FATAL_STEP = 5;

/** Runs one language's program, and serves the resource to it. */
class Contender {
  /** The number of grants in which the resource has accepted a request. */
  holds = 0;
  kills = 0;
  isDoomed = false;
  #command;
  #server;
  #process;

  /** `command` returns the command line for the URL of the resource. */
  constructor(language, command) {
    this.language = language;
    this.#command = command;
    this.#server = createServer(async (request, response) => {
      const body = await text(request).catch(() => undefined);
      const step = body === undefined ? undefined : resource.use(body);
      if (step === 0) this.holds += 1;
      if (step === FATAL_STEP && this.isDoomed) {
        this.isDoomed = false;
        this.kills += 1;
        this.kill();
        this.#spawn();
      }
      response.writeHead(step === undefined ? 409 : 200, { "content-length": 0 }).end();
    });
    // A program's next request must not meet a connection that is just being closed.
    this.#server.keepAliveTimeout = 0;
  }

  async start() {
    await once(this.#server.listen(0, "127.0.0.1").unref(), "listening");
    this.#spawn();
  }

  kill() {
    this.#process?.removeAllListeners("exit").kill("SIGKILL");
  }

  #spawn() {
    const [program, ...args] = this.#command(`http://127.0.0.1:${this.#server.address().port}/`);
    const failed = (cause) => resource.violations.push(`the program in ${this.language} has exited: ${cause}`);
    const env = { ...process.env, TOKEN: token, ZRAFT_CERTS: nodes.certs };
    this.#process = spawn(program, args, { env, stdio: ["ignore", "inherit", "inherit"] });
    this.#process.on("exit", failed).on("error", failed);
  }
}

function untilChecked(what, isTrue) {
  return until(what, () => {
    assert.deepEqual(resource.violations, []);
    return isTrue();
  });
}

function untilAllHaveHeld() {
  const waits = contenders.map((contender) => {
    const { holds, language } = contender;
    return untilChecked(`${language} has held the lock`, () => contender.holds > holds);
  });
  return Promise.all(waits);
}

const { values } = parseArgs({ options: { seconds: { type: "string", default: "120" } } });
const seconds = Number(values.seconds);
assert.ok(seconds >= 0, "--seconds takes a number");

const resource = new Resource();
const nodes = await Nodes.start(3, { hasTokens: true });
const token = await nodes.token("contender");
const file = (name) => fileURLToPath(new URL(name, import.meta.url));
const { PYTHON, RUST_CONTENDER } = process.env;
const contenders = [
  new Contender("TypeScript", (url) => [process.execPath, file("lock.js"), CLUSTER, url, ...nodes.urls]),
  new Contender("Python", (url) => [PYTHON, file("lock.py"), CLUSTER, url, ...nodes.urls]),
];
if (RUST_CONTENDER) contenders.push(new Contender("Rust", (url) => [RUST_CONTENDER, url, ...nodes.peers(CLUSTER)]));
else console.log("Rust is left out, because RUST_CONTENDER is not set");

const killAll = () => contenders.forEach((contender) => contender.kill());
process.once("exit", killAll);
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => process.exit(1));

try {
  await nodes.zraft("cert", "client", "contender");
  await nodes.zraft("create", "--backend", "lock", ...nodes.peers(CLUSTER));
  await nodes.untilReady(CLUSTER);
  for (const contender of contenders) await contender.start();
  await untilAllHaveHeld();

  const deadline = performance.now() + seconds * 1_000;
  let round = 0;
  for (; round < contenders.length || performance.now() < deadline; round += 1) {
    const leader = await nodes.leaderOf(CLUSTER);
    await nodes.kill(leader);
    await untilAllHaveHeld();

    // The lock of a killed holder is blocked until its session expires. The node restarts meanwhile.
    const victim = contenders[round % contenders.length];
    victim.isDoomed = true;
    await untilChecked(`${victim.language} was killed`, () => !victim.isDoomed);
    await nodes.startNode(leader);
    await nodes.untilReady(CLUSTER);
    await untilAllHaveHeld();
  }

  const { grants, accepted, fenced } = resource;
  console.log(`${round} leaders killed; ${grants} grants, ${accepted} requests accepted and ${fenced} fenced off`);
  for (const { language, holds, kills } of contenders) console.log(`${language}: ${holds} holds, killed in ${kills}`);
} finally {
  killAll();
  await nodes.stop();
}
