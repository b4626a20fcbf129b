import { readProblem, ZraftError } from "./error.js";
import { toJson } from "./json.js";
import type { Node, Nodes } from "./nodes.js";
import type { Token } from "./requests.js";
import { within } from "./time.js";

/**
 * Closes a socket whose session goes on at another one. A node ends the session only with the codes that browsers use, and the
 * message may arrive late.
 */
export const GIVEN_UP = 4000;

/** A socket to a node. */
export interface OpenSocket {
  readonly socket: WebSocket;
  readonly node: Node;
}

/** What it takes to open sockets. */
export interface Access {
  token: Token | undefined;
  WebSocket: new (url: string, protocols: string[]) => object;
  /** Asks any node for the cluster, and fails for good if it refuses. */
  check: (timeoutMs: number) => Promise<unknown>;
}

/** Opens sockets to a cluster. */
export class Sockets {
  readonly #nodes: Nodes;
  readonly #cluster: string;
  readonly #access: Access;

  constructor(nodes: Nodes, cluster: string, access: Access) {
    this.#nodes = nodes;
    this.#cluster = cluster;
    this.#access = access;
  }

  /** Opens one at the first node that lets it. `isFirst`: no socket of this session has failed before. */
  async open(timeoutMs: number, signal: AbortSignal | undefined, isFirst = false): Promise<OpenSocket> {
    const end = performance.now() + timeoutMs;
    const next = () => this.#nodes.next(end - performance.now(), new Set(), signal);
    for (let node = await (isFirst ? this.#nodes.first(timeoutMs, signal) : next()); ; node = await next()) {
      const leftMs = end - performance.now();
      if (node === undefined || leftMs <= 0) {
        throw new ZraftError(0, `no node has let the session in within ${Math.ceil(timeoutMs)} ms`);
      }
      const { token, WebSocket, check } = this.#access;
      const value = typeof token === "function" ? await token() : token;
      const protocols = value === undefined ? ["zraft"] : ["zraft", `bearer.${value}`];
      const url = `${node.url.replace(/^http/, "ws")}/v1/${encodeURIComponent(this.#cluster)}/session`;
      const socket = new WebSocket(url, protocols) as WebSocket;
      const isOpen = await within(leftMs, signal, (signal) => opened(socket, signal)).catch(() => false);
      if (isOpen) {
        this.#nodes.worked(node);
        return { socket, node };
      }
      this.giveUp({ socket, node });
      signal?.throwIfAborted();
      await check(Math.max(1, end - performance.now()));
    }
  }

  /** Leaves a socket whose node should not be the next one. */
  giveUp({ socket, node }: OpenSocket): void {
    socket.close(GIVEN_UP);
    this.#nodes.failed(node);
  }
}

/** Waits until a socket is open; false if it will never be. */
function opened(socket: WebSocket, signal: AbortSignal): Promise<boolean> {
  return new Promise((resolve) => {
    socket.addEventListener("open", () => resolve(true));
    // An error comes first, and without a listener it would end a program on Node.js.
    socket.addEventListener("error", () => resolve(false));
    socket.addEventListener("close", () => resolve(false));
    signal.addEventListener("abort", () => resolve(false));
  });
}

/** Sends the first message on a socket. Returns why the node refuses it, and `undefined` if it does not. */
export function begin(socket: WebSocket, message: object, signal: AbortSignal): Promise<ZraftError | undefined> {
  return new Promise((resolve) => {
    const lost = () => resolve(new ZraftError(503, "the connection is lost"));
    socket.addEventListener("message", ({ data }) => resolve(readProblem(JSON.parse(String(data)).error)), {
      once: true,
    });
    socket.addEventListener("close", lost);
    signal.addEventListener("abort", lost);
    socket.send(toJson(message));
  });
}
