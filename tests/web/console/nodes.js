// Runs nodes for a test: processes of the real binary on the loopback interface, each with an HTTP listener.

import { execFile, spawn } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import http from "node:http";
import https from "node:https";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";

const ZRAFT = process.env.ZRAFT ?? "zraft";
const run = promisify(execFile);

/** Ports are taken from a range that neither the system nor the other test harnesses use. */
const [FIRST_PORT, PORT_COUNT] = [30_000, 2_000];
/** Concurrent test processes start at different ports. */
let portOffset = (process.pid % 100) * 20;

/** Returns another port that is free for TCP and UDP. It is not ephemeral, so it stays free while its node is down. */
export async function freePort() {
  for (let tried = 0; tried < PORT_COUNT; tried += 1) {
    const port = FIRST_PORT + (portOffset++ % PORT_COUNT);
    const sockets = [createServer().listen(port, "127.0.0.1"), createSocket("udp4").bind(port, "127.0.0.1")];
    const bound = await Promise.allSettled(sockets.map((socket) => once(socket, "listening")));
    await Promise.all(sockets.map((socket) => new Promise((resolve) => socket.close(resolve))));
    if (bound.every(({ status }) => status === "fulfilled")) return port;
  }
  throw new Error("no port is free");
}

/** Keeps a busy machine from causing an election by stalling a node. */
export const PATIENT = "--election-timeout-ms=4000";

export class Nodes {
  processes = [];

  /**
   * Starts `count` nodes. By default, the last one serves HTTPS, which administrator actions require, and the others
   * serve plain HTTP. With `hasTokens`, all serve plain HTTP and accept tokens, including from pages of `origin`. With
   * `httpsName`, all serve HTTPS, and their certificates also carry that name. `flags` returns further flags
   * for a node, given all nodes and its number.
   */
  static async start(count, { hasTokens = false, origin = "", httpsName, flags = () => [] } = {}) {
    const nodes = new Nodes();
    Object.assign(nodes, { hasTokens, origin, httpsName, flags });
    // Kill the nodes on exit, even if the browser fails to start.
    process.once("exit", () => nodes.processes.forEach((node) => node?.kill("SIGKILL")));
    nodes.folder = await mkdtemp(join(tmpdir(), "zraft-console-"));
    nodes.certs = join(nodes.folder, "certs");
    await nodes.zraft("cert", "ca");
    await nodes.zraft("cert", "client", "admin", "--admin");
    if (hasTokens) await nodes.zraft("cert", "token-key");
    nodes.addresses = [];
    for (let number = 0; number < count; number += 1) nodes.addresses.push(`127.0.0.1:${await freePort()}`);
    const names = httpsName ? ["--host", httpsName] : [];
    for (const address of nodes.addresses) await nodes.zraft("cert", "node", address, ...names);
    await Promise.all(nodes.addresses.map((_, number) => nodes.startNode(number)));
    return nodes;
  }

  async zraft(...words) {
    const { stdout } = await run(ZRAFT, words, { env: { ...process.env, ZRAFT_CERTS: this.certs } });
    return stdout.trim();
  }

  isSecure(number) {
    return Boolean(this.httpsName) || (!this.hasTokens && number === this.addresses.length - 1);
  }

  url(number) {
    return `${this.isSecure(number) ? "https" : "http"}://${this.addresses[number]}/console`;
  }

  /** The base URLs for calling services. */
  get urls() {
    return this.addresses.map((address, number) => `${this.isSecure(number) ? "https" : "http"}://${address}`);
  }

  /** Returns the paths of the CA certificate and of a node's certificate and key. */
  credentials(number) {
    const stem = join(this.certs, this.addresses[number].replace(":", "-"));
    return { ca: join(this.certs, "ca.pem"), cert: `${stem}.pem`, key: `${stem}-key.pem` };
  }

  /** Issues a token for `client`. */
  token(client) {
    return this.zraft("token", client);
  }

  peers(name) {
    return this.addresses.map((address) => `${name}@${address}`);
  }

  /** Starts a node and waits until it responds. */
  async startNode(number) {
    const address = this.addresses[number];
    const config = join(this.folder, `node-${number}.toml`);
    const settings = {
      node: address,
      log_dir: join(this.folder, `data-${number}`),
      ...this.credentials(number),
      http_addr: address,
      http_tls: this.isSecure(number) ? "on" : "auto",
      ...(this.hasTokens && { http_token_keys: join(this.certs, "token.pem"), http_origins: this.origin }),
    };
    await writeFile(
      config,
      Object.entries(settings)
        .map(([key, value]) => `${key} = "${value}"\n`)
        .join(""),
    );
    const words = ["serve", "--config", config, ...this.flags(this, number)];
    const process = spawn(ZRAFT, words, { stdio: ["ignore", "ignore", "pipe"] });
    process.log = "";
    process.stderr.on("data", (text) => (process.log += text));
    this.processes[number] = process;
    await until(`node ${address} answers`, async () => {
      if (process.exitCode !== null) throw new Error(`node ${address} has ended:\n${process.log}`);
      return this.zraft("status", address).catch(() => false);
    });
  }

  /** Kills a node with SIGKILL. */
  async kill(number) {
    const process = this.processes[number];
    if (!process || process.exitCode !== null || process.signalCode !== null) return;
    const ended = new Promise((resolve) => process.once("exit", resolve));
    process.kill("SIGKILL");
    await ended;
  }

  /** Waits until every node serves a cluster. */
  async untilReady(name) {
    const ca = await readFile(this.credentials(0).ca);
    for (const [number, url] of this.urls.entries()) {
      const { get } = this.isSecure(number) ? https : http;
      await until(`${name} is ready at ${url}`, () =>
        once(get(`${url}/readyz/${name}`, { ca, agent: false }), "response").then(
          ([response]) => response.resume().statusCode === 200,
          () => false,
        ),
      );
    }
  }

  /** Returns the number of the node that leads a cluster. */
  async leaderOf(name) {
    return until(`${name} has a leader`, async () => {
      for (const address of this.addresses) {
        const status = await this.zraft("--json", "status", address).catch(() => null);
        const leader =
          status && JSON.parse(status).peers.find(({ peer, role }) => role === "leader" && peer.startsWith(`${name}@`));
        if (leader) return { number: this.addresses.indexOf(address) };
      }
      return null;
    }).then(({ number }) => number);
  }

  async stop() {
    await Promise.all(this.processes.map((_, number) => this.kill(number)));
    await rm(this.folder, { recursive: true, force: true });
  }
}

/** Polls `isTrue` until it returns a truthy value, and returns that value. */
export async function until(what, isTrue) {
  const deadline = Date.now() + 120_000;
  while (Date.now() < deadline) {
    const result = await isTrue();
    if (result) return result;
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
  throw new Error(`waited in vain until ${what}`);
}
