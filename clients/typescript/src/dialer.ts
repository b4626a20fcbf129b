import { describe, ZraftError } from "./error.js";
import type { Limits } from "./limits.js";
import { backoffMs, type Node, type Nodes } from "./nodes.js";
import { headersOf, Refusal, send } from "./requests.js";
import { abandon, type Connection, type NodeWebSocket, PROTOCOLS, Socket } from "./socket.js";
import { sleep, untilAborted, within } from "./time.js";
import { type Token, tokenOf } from "./token.js";

/** The timeouts of an attempt double after each round through the nodes, up to this factor. */
const MAX_STRETCH = 4;

/** A node that has just started can refuse a socket and answer the next request, so one refusal proves nothing. */
const REFUSALS_PER_NODE = 2;

/** The characters allowed in a subprotocol (RFC 9110, 5.6.2). */
const SUBPROTOCOL = /^[\w!#$%&'*+.^`|~-]+$/;

/** The client settings needed to open sockets. */
export interface Access {
  token: Token | undefined;
  limits: Limits;
  WebSocket: new (url: string, protocols: string[]) => object;
}

/** What the sockets are for: a session with a service or a backend, or the live queries outside sessions. */
export type Purpose = "service" | "backend" | "live";

/** A node answers requests, but has refused a socket. */
class SocketRefusal extends Error {}

/** Opens the sockets of one session, trying the nodes in turn with exponential backoff. */
export class Dialer {
  readonly purpose: Purpose;
  readonly #nodes: Nodes;
  readonly #path: string;
  readonly #access: Access;
  /** The node of the last attempt. */
  #node: Node | undefined;
  #failures = 0;
  /** When the last socket was opened, if any was. */
  #openedAt: number | undefined;
  #timeoutMs = 0;
  #deadline = 0;
  #lastError = new ZraftError(0, "all nodes have asked for a longer pause");

  constructor(nodes: Nodes, cluster: string, access: Access, purpose: Purpose) {
    this.purpose = purpose;
    this.#nodes = nodes;
    this.#path = `/v1/${encodeURIComponent(cluster)}`;
    this.#access = access;
  }

  /** Sets the deadline for further attempts to `timeoutMs` from now. */
  allow(timeoutMs: number): void {
    this.#timeoutMs = timeoutMs;
    this.#deadline = performance.now() + timeoutMs;
  }

  /** Scales the timeout `ms` for the current round of attempts. */
  limitMs(ms: number): number {
    return ms * Math.min(MAX_STRETCH, 2 ** Math.floor(this.#failures / this.#nodes.count));
  }

  get isOverdue(): boolean {
    return this.#leftMs <= 0;
  }

  get #leftMs(): number {
    return this.#deadline - performance.now();
  }

  /** Nodes that are too old for a backend never accept a socket, and live queries can use event streams instead. */
  get #maxRefusals(): number {
    const canGiveUp = this.purpose !== "service" && this.#openedAt === undefined;
    return canGiveUp ? REFUSALS_PER_NODE * this.#nodes.count : Number.POSITIVE_INFINITY;
  }

  /** Records the loss of the socket. `hasServed` means that its node had accepted the session. */
  lost(reason: string, hasServed: boolean): void {
    this.#failed(new ZraftError(0, reason));
    // A short-lived socket counts as a failed attempt, so that the backoff keeps growing.
    const lastedMs = performance.now() - (this.#openedAt ?? 0);
    if (hasServed && lastedMs > this.#access.limits.silenceMs) this.#failures = 0;
  }

  /** Opens the next socket. Throws on timeout, or if a node refuses permanently. */
  async open(signal: AbortSignal | undefined): Promise<Socket> {
    const lacking = new Set<Node>();
    let refusals = 0;
    for (;;) {
      const node = await this.#nextNode(lacking, signal);
      let token: string | undefined;
      try {
        token = await within(this.#leftMs, signal, (signal) => untilAborted(this.#token(), signal));
      } catch (error) {
        // The outage that disconnected the session might also affect its token provider.
        if (signal?.aborted || error instanceof ZraftError || this.#openedAt === undefined) throw error;
        this.#lastError = new ZraftError(0, `there is no token: ${describe(error)}`);
        this.#failures += 1;
        continue;
      }
      const limitMs = Math.min(this.limitMs(this.#access.limits.connectMs), this.#leftMs);
      try {
        return await within(limitMs, signal, (signal) => this.#attempt(node, token, signal));
      } catch (error) {
        signal?.throwIfAborted();
        if (error instanceof SocketRefusal) refusals += 1;
        if (refusals >= this.#maxRefusals) throw new ZraftError(400, `${node.url}: ${describe(error)}`);
        if (!(error instanceof Refusal)) this.#failed(new ZraftError(0, `${node.url}: ${describe(error)}`));
        else if (error.isTransient) this.#failed(error.problem, error.retryAfterMs);
        else if (error.problem.status === 404 && lacking.size < this.#nodes.count - 1) lacking.add(node);
        else throw error.problem;
      }
    }
  }

  async #nextNode(lacking: ReadonlySet<Node>, signal: AbortSignal | undefined): Promise<Node> {
    const node = this.#nodes.after(this.#node, lacking);
    const now = performance.now();
    const backoff = this.#failures === 0 ? 0 : backoffMs(this.#access.limits.firstPauseMs, this.#failures - 1);
    const pauseMs = Math.max(backoff, node.busyUntil - now);
    if (now + pauseMs >= this.#deadline) {
      const { status, detail, type } = this.#lastError;
      const text = `no node has accepted the session within ${this.#timeoutMs} ms; the last error: ${detail}`;
      throw new ZraftError(status, text, "no", undefined, { type });
    }
    if (pauseMs > 0) await sleep(pauseMs, signal);
    this.#node = node;
    return node;
  }

  async #attempt(node: Node, token: string | undefined, signal: AbortSignal): Promise<Socket> {
    const { token: tokens, limits, WebSocket } = this.#access;
    const protocols = token === undefined ? [...PROTOCOLS] : [...PROTOCOLS, `bearer.${token}`];
    const socket = new WebSocket(`${node.url.replace(/^http/, "ws")}${this.#path}/session`, protocols) as WebSocket;
    let connection: Connection | undefined;
    (socket as unknown as Partial<NodeWebSocket>).on?.("upgrade", (response) => {
      connection = response.socket;
    });
    if (await opened(socket, signal)) {
      this.#nodes.worked(node);
      this.#openedAt = performance.now();
      const open = new Socket(socket, node.url, limits, tokens, token);
      if (connection !== undefined) open.watch(connection);
      return open;
    }
    abandon(socket);
    signal.throwIfAborted();
    // Browsers do not reveal why a socket was refused, so send a plain request to the same node to find out.
    const probe = { method: "GET", path: `${this.#path}/openapi.json` } as const;
    let advice = "check its `http_origins`, its limits and any proxy";
    try {
      await (await send(node, probe, await headersOf(probe, token), signal)).body?.cancel();
    } catch (error) {
      // A backend has no such document.
      if (this.purpose !== "backend" || !(error instanceof Refusal) || error.problem.status !== 400) throw error;
      advice = `a session with a backend needs zraft 0.3.0 or later; also ${advice}`;
    }
    throw new SocketRefusal(`it answers requests and refuses WebSockets: ${advice}`);
  }

  async #token(): Promise<string | undefined> {
    const token = await tokenOf(this.#access.token);
    if (token === undefined || SUBPROTOCOL.test(token)) return token;
    throw new ZraftError(401, "the token has characters that no JWT has");
  }

  #failed(error: ZraftError, retryAfterMs = 0): void {
    this.#lastError = error;
    this.#failures += 1;
    if (this.#node !== undefined) this.#nodes.failed(this.#node, retryAfterMs);
  }
}

/** Waits until a socket is open. Returns false if it fails to open. */
function opened(socket: WebSocket, signal: AbortSignal): Promise<boolean> {
  return new Promise((resolve) => {
    socket.addEventListener("open", () => resolve(true));
    // `error` fires before `close`, and would crash a Node.js process if it had no listener.
    socket.addEventListener("error", () => resolve(false));
    socket.addEventListener("close", () => resolve(false));
    signal.addEventListener("abort", () => resolve(false));
  });
}
