// Mock nodes on loopback. They only answer pings, and the steps of a scenario control everything else.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, STATUS_CODES } from "node:http";
import { constants, createGzip } from "node:zlib";
import { WebSocketServer } from "ws";

/** @typedef {{ status: number }} Problem */

const BYTES = "application/octet-stream";

/**
 * A queue of arrivals. Its length is bounded by the scenario.
 *
 * @template T
 */
class Inbox {
  /** @type {T[]} */
  items = [];
  #wake = () => {};

  /** @param {T} item */
  put(item) {
    this.items.push(item);
    this.#wake();
  }

  async take() {
    while (this.items.length === 0) {
      await new Promise((resolve) => {
        this.#wake = () => resolve(undefined);
      });
    }
    return /** @type {T} */ (this.items.shift());
  }
}

export class Nodes {
  /** @type {Inbox<Exchange | Handshake>} */
  arrivals = new Inbox();
  /**
   * The reason for refusing the last handshake. Browsers hide it, so their client requests `openapi.json` to find out.
   *
   * @type {Problem | undefined}
   */
  refusal;
  /** @type {import("node:http").Server[]} */
  #servers = [];
  /** @type {Set<import("node:net").Socket>[]} */
  #connections = [];

  /** Starts another node, and returns its URL. */
  async add() {
    const node = this.#servers.length;
    const connections = new Set();
    const server = createServer(async (request, response) => {
      const exchange = new Exchange(node, request, response);
      if (this.refusal !== undefined && request.url?.endsWith("/openapi.json"))
        exchange.respond({ problem: this.refusal });
      else if (await exchange.read()) this.arrivals.put(exchange);
    });
    // A client that reuses a connection just as it is closed would make an attempt that no scenario expects.
    server.keepAliveTimeout = 0;
    server.on("connection", (connection) => connections.add(connection.on("error", () => {})));
    server.on("upgrade", (request, _, head) => this.arrivals.put(new Handshake(node, request, head)));
    this.#servers.push(server);
    this.#connections.push(connections);
    await once(server.listen(0, "127.0.0.1"), "listening");
    return `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`;
  }

  /** @param {number} node */
  kill(node) {
    this.#servers[node]?.close();
    for (const connection of this.#connections[node] ?? []) connection.destroy();
  }

  stop() {
    for (const node of this.#servers.keys()) this.kill(node);
  }
}

/** A request and its response. */
export class Exchange {
  #response;
  /** @type {Buffer[]} */
  #body = [];
  /** @type {import("node:stream").Writable | undefined} */
  #events;

  /**
   * @param {number} node
   * @param {import("node:http").IncomingMessage} request
   * @param {import("node:http").ServerResponse} response
   */
  constructor(node, request, response) {
    this.node = node;
    this.request = request;
    this.#response = response;
    /** @type {Promise<string>} */
    this.closed = new Promise((resolve) => response.on("close", () => resolve("abandoned")));
  }

  /** Reads the body. Returns false if the client aborts before the end. */
  read() {
    return new Promise((resolve) => {
      this.request.on("data", (part) => this.#body.push(part));
      this.request.on("end", () => resolve(true)).on("error", () => resolve(false));
    });
  }

  /** Returns the parts of the request that a scenario can match. */
  describe() {
    const { method, url, headers } = this.request;
    const body = Buffer.concat(this.#body);
    if (headers["content-type"] === BYTES) return { method, url, headers, bytes: body.toString("base64") };
    return { method, url, headers, body: body.length === 0 ? undefined : JSON.parse(String(body)) };
  }

  /** @param {{ result?: unknown, bytes?: string, index?: number, problem?: Problem, proxy?: number }} answer */
  respond({ result, bytes, index = 0, problem, proxy }) {
    const response = this.#response;
    if (proxy !== undefined) response.writeHead(proxy, { "content-type": "text/html" }).end("<h1>Error</h1>");
    else if (bytes !== undefined)
      response.writeHead(200, { "content-type": BYTES, "zraft-index": index }).end(Buffer.from(bytes, "base64"));
    else if (problem === undefined)
      response.writeHead(200, { "content-type": "application/json" }).end(JSON.stringify(result));
    else
      response.writeHead(problem.status, { "content-type": "application/problem+json" }).end(JSON.stringify(problem));
  }

  /**
   * Writes to an event stream, and waits until the data has been flushed.
   *
   * @param {string} text
   * @param {boolean} isCompressed whether to gzip it, like a proxy that ignores `Accept-Encoding`
   */
  stream(text, isCompressed) {
    if (this.#events === undefined) {
      const encoding = isCompressed ? { "content-encoding": "gzip" } : {};
      this.#response.writeHead(200, { "content-type": "text/event-stream", ...encoding });
      this.#events = isCompressed ? createGzip({ flush: constants.Z_SYNC_FLUSH }) : this.#response;
      if (isCompressed) this.#events.pipe(this.#response);
    }
    return new Promise((resolve) => this.#events?.write(text, resolve));
  }

  end() {
    this.#events?.end();
  }

  drop() {
    this.request.socket.destroy();
  }
}

/** A request for a WebSocket. */
export class Handshake {
  #head;

  /**
   * @param {number} node
   * @param {import("node:http").IncomingMessage} request
   * @param {Buffer} head
   */
  constructor(node, request, head) {
    this.node = node;
    this.request = request;
    this.#head = head;
    this.protocols = (request.headers["sec-websocket-protocol"] ?? "").split(/, */);
    const bearer = this.protocols.find((protocol) => protocol.startsWith("bearer.")) ?? request.headers.authorization;
    this.token = bearer?.slice("bearer.".length);
  }

  /**
   * Accepts the handshake. Returns the socket, or `undefined` if the client has already disconnected.
   *
   * @param {number} version
   */
  accept(version) {
    assert.deepEqual(this.protocols.slice(0, 2), ["zraft.2", "zraft"], "the client offers both versions");
    const server = new WebSocketServer({
      noServer: true,
      handleProtocols: () => (version === 2 ? "zraft.2" : "zraft"),
    });
    /** @type {Socket | undefined} */
    let accepted;
    server.handleUpgrade(this.request, this.request.socket, this.#head, (socket) => {
      accepted = new Socket(this.node, socket, version);
    });
    return accepted;
  }

  /** @param {Problem} problem */
  refuse(problem) {
    const body = JSON.stringify(problem);
    const headers = `content-type: application/problem+json\r\ncontent-length: ${Buffer.byteLength(body)}`;
    this.request.socket.end(`HTTP/1.1 ${problem.status} ${STATUS_CODES[problem.status]}\r\n${headers}\r\n\r\n${body}`);
  }
}

/** An open WebSocket. */
export class Socket {
  /** @type {Inbox<{ id?: unknown, query?: unknown }>} */
  messages = new Inbox();
  /** @type {Inbox<object>} */
  pings = new Inbox();
  isMuted = false;
  /** When the node last sent a message. */
  sentAt = performance.now();
  #socket;

  /**
   * @param {number} node
   * @param {import("ws").WebSocket} socket
   * @param {number} version
   */
  constructor(node, socket, version) {
    this.node = node;
    this.#socket = socket;
    /** @type {Promise<string>} How a real node would interpret the client's close code. */
    this.closed = new Promise((resolve) => {
      socket.on("close", (code) => resolve([1000, 1001, 1005].includes(code) ? "ended" : "abandoned"));
    });
    const unknown = { id: null, error: { status: 400, detail: "unknown field `ping`", applied: "no" } };
    socket.on("error", () => {});
    socket.on("message", (data) => {
      const message = JSON.parse(String(data));
      (message.ping ? this.pings : this.messages).put(message);
      if (message.ping && !this.isMuted) this.send(version === 2 ? { id: message.id, result: null } : unknown);
    });
  }

  /** @param {unknown} message */
  send(message) {
    this.sentAt = performance.now();
    this.#socket.send(JSON.stringify(message));
  }

  /** @param {number} code */
  end(code) {
    this.#socket.close(code);
  }

  drop() {
    this.#socket.terminate();
  }
}
