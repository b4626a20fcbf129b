import { parsed } from "./json.js";
import type { Limits } from "./limits.js";
import { expiryOf, type Token, tokenOf } from "./token.js";

/** The WebSocket subprotocols of versions 2 and 1. */
export const PROTOCOLS = ["zraft.2", "zraft"] as const;

/**
 * The close code for abandoning a socket whose session continues on another. The close frame might arrive late, and a
 * node ends the session only for the standard codes that browsers send.
 */
const ABANDONED = 4000;

/** The close code of a socket that has ended without a close frame. */
const ABNORMAL = 1006;

/** The close codes with which a node also ends the session. */
const FINAL = new Map([
  [1002, "the node counts the calls differently"],
  [1009, "a message was too large for the node"],
]);

/** A node is pinged after this many ticks without progress. */
const QUIET_TICKS = 2;

/** A longer message is sent in fragments, with pings between them. The pongs show that the node is receiving it. */
const FRAGMENT_BYTES = 16 << 10;

/** The `id` of a message that renews the token. */
const RENEWAL = "token";

/** A message from a node. */
export interface Message {
  id?: unknown;
  index?: number;
  result?: unknown;
  error?: unknown;
  ended?: boolean;
  session?: "opened" | "suspended" | "resumed";
  ticket?: string;
  session_id?: number;
  timeout_ms?: number;
}

/** The reason why a socket was lost. */
export interface Loss {
  /** `broken`: it broke or timed out. `refused`: the node cannot serve now. `final`: the session also ends. */
  kind: "broken" | "refused" | "final";
  reason: string;
}

/** The session that uses a socket. */
export interface Owner {
  receive(message: Message): void;
  /** Whether the node is serving the session. Until then, only the resume message is sent. */
  isReady(): boolean;
  maxSilenceMs(): number;
}

/** The connection below a socket. Only the `ws` package reveals it. */
export interface Connection {
  on(event: "data", listener: (part: Uint8Array) => void): void;
}

/** What the `ws` package adds to the standard. */
export interface NodeWebSocket {
  on(event: "upgrade", listener: (response: { socket: Connection }) => void): void;
  send(fragment: Uint8Array, options: { binary: false; fin: boolean }): void;
  ping(): void;
}

/** An open socket to a node. It sends pings, detects an unresponsive node, and renews the token. */
export class Socket {
  readonly version: 1 | 2;
  readonly lost: Promise<Loss>;
  readonly #socket: WebSocket;
  readonly #url: string;
  readonly #limits: Limits;
  readonly #tokens: Token | undefined;
  /** The token that the node has accepted, and the one that it has yet to accept. */
  #token: string | undefined;
  #offered: string | undefined;
  #renewAt = Number.POSITIVE_INFINITY;
  #quietTicks = 0;
  /** The size of the send buffer at the last tick. */
  #lastUnsentBytes = 0;
  #canFragment = false;
  #timer: ReturnType<typeof setInterval> | undefined;
  /** `undefined` once the socket has ended. */
  #resolveLost: ((loss: Loss) => void) | undefined;

  /** `token` authenticated the socket, and came from the provider `tokens`. */
  constructor(socket: WebSocket, url: string, limits: Limits, tokens: Token | undefined, token: string | undefined) {
    this.version = socket.protocol === PROTOCOLS[0] ? 2 : 1;
    this.#socket = socket;
    this.#url = url;
    this.#limits = limits;
    this.#tokens = tokens;
    this.#token = token;
    this.#planRenewal();
    this.lost = new Promise((resolve) => {
      this.#resolveLost = resolve;
    });
    socket.addEventListener("close", ({ code, reason }) => {
      const final = FINAL.get(code);
      if (final !== undefined) this.#end({ kind: "final", reason: final });
      else this.#end({ kind: code === ABNORMAL ? "broken" : "refused", reason: reason || `${url} has gone` });
    });
  }

  get unsentBytes(): number {
    return this.#socket.bufferedAmount;
  }

  /** Counts arriving bytes as progress. The standard shows only whole messages. */
  watch(connection: Connection): void {
    this.#canFragment = true;
    connection.on("data", (part) => {
      // A node sends its empty ping frames even if it does not read.
      const isPing = part.length === 2 && part[0] === 0x89;
      if (!isPing) this.#quietTicks = 0;
    });
  }

  /** Starts passing messages to the owner. */
  start(owner: Owner): void {
    if (this.#resolveLost === undefined) return;
    this.#socket.addEventListener("message", ({ data }) => this.#receive(String(data), owner));
    this.#timer = setInterval(() => this.#tick(owner), this.#limits.tickMs);
  }

  send(text: string): void {
    if (this.#resolveLost === undefined) return;
    if (this.#canFragment && text.length > FRAGMENT_BYTES)
      sendFragments(this.#socket as unknown as NodeWebSocket, text);
    else this.#socket.send(text);
  }

  /** Closes the socket. A `final` loss also ends the session on the node. */
  close(loss: Loss): void {
    this.#end(loss);
    if (loss.kind === "final") this.#socket.close(1000);
    else abandon(this.#socket);
  }

  #end(loss: Loss): void {
    clearInterval(this.#timer);
    this.#resolveLost?.(loss);
    this.#resolveLost = undefined;
  }

  #receive(text: string, owner: Owner): void {
    if (this.#resolveLost === undefined) return;
    this.#quietTicks = 0;
    const message = parsed(text) as Message | null | undefined;
    if (typeof message !== "object" || message === null) {
      this.close({ kind: "broken", reason: `${this.#url} has sent a message that is not a JSON object` });
    } else if (message.id === null && this.version === 2) {
      // It is unknown whether that message consumed a number. (In version 1, a null ID answers a ping.)
      this.close({ kind: "final", reason: `${this.#url} could not read a message: ${JSON.stringify(message.error)}` });
    } else if (message.id === RENEWAL) {
      if (message.error === undefined) this.#token = this.#offered;
      this.#planRenewal();
    } else {
      owner.receive(message);
    }
  }

  /** Counts ticks instead of time, because a suspended process had no chance to hear from the node. */
  #tick(owner: Owner): void {
    // A small message also leaves the buffer if the node is dead.
    const isDraining = this.#lastUnsentBytes > FRAGMENT_BYTES && this.unsentBytes < this.#lastUnsentBytes;
    this.#lastUnsentBytes = this.unsentBytes;
    this.#quietTicks = isDraining ? 1 : this.#quietTicks + 1;
    if (this.#quietTicks * this.#limits.tickMs > owner.maxSilenceMs()) {
      // A node that loses power does not close the connection.
      this.close({ kind: "broken", reason: `${this.#url} does not answer` });
    } else if (owner.isReady()) {
      if (this.#quietTicks === QUIET_TICKS) this.send('{"id":0,"ping":true}');
      if (Date.now() >= this.#renewAt) void this.#renew();
    }
  }

  /**
   * Schedules a renewal after half the remaining lifetime. A provider that caches is thus polled increasingly often.
   */
  #planRenewal(): void {
    if (this.version === 2 && typeof this.#tokens === "function") {
      this.#renewAt = (Date.now() + expiryOf(this.#token)) / 2;
    }
  }

  async #renew(): Promise<void> {
    this.#renewAt = Number.POSITIVE_INFINITY;
    // If the provider fails, the current token is still valid.
    this.#offered = await tokenOf(this.#tokens).catch(() => undefined);
    if (this.#offered === undefined || this.#offered === this.#token) this.#planRenewal();
    else this.send(JSON.stringify({ id: RENEWAL, token: this.#offered }));
  }
}

function sendFragments(socket: NodeWebSocket, text: string): void {
  const bytes = new TextEncoder().encode(text);
  for (let at = 0; at < bytes.length; at += FRAGMENT_BYTES) {
    const end = at + FRAGMENT_BYTES;
    socket.send(bytes.subarray(at, end), { binary: false, fin: end >= bytes.length });
    socket.ping();
  }
}

/** Drops a socket without ending its session. With the `ws` package, this does not wait for a dead node. */
export function abandon(socket: WebSocket & { terminate?: () => void }): void {
  if (socket.terminate !== undefined) socket.terminate();
  else socket.close(ABANDONED);
}
