import { parsed } from "./json.js";
import type { Limits } from "./limits.js";
import { expiryOf, type Token, tokenOf } from "./token.js";

/** The subprotocols of the versions 2 and 1. */
export const PROTOCOLS = ["zraft.2", "zraft"] as const;

/**
 * Closes a socket whose session continues on another one. A node ends the session only with the codes that browsers use, and
 * the message may arrive late.
 */
const GIVEN_UP = 4000;

/** The close code of a socket that has ended without a close frame. */
const ABNORMAL = 1006;

/** The close codes with which a node ends the session too. */
const FINAL = new Map([
  [1002, "the node counts the calls differently"],
  [1009, "a message was too large for the node"],
]);

/** A node is pinged after this many ticks without a message. */
const QUIET_TICKS = 2;

/** The `id` of a message that renews the token. */
const RENEWAL = "token";

/** A message of a node. */
export interface Message {
  id?: unknown;
  result?: unknown;
  error?: unknown;
  ended?: boolean;
  session?: "opened" | "suspended" | "resumed";
  ticket?: string;
}

/** Why a socket has ended. */
export interface Loss {
  /** `broken`: it broke or fell silent. `refused`: the node cannot serve the session now. `final`: the session ends too. */
  kind: "broken" | "refused" | "final";
  reason: string;
}

/** The session that uses a socket. */
export interface Owner {
  receive(message: Message): void;
  /** Whether the node serves the session. Until then, nothing but the resume is sent. */
  isReady(): boolean;
  maxSilenceMs(): number;
}

/** An open socket to a node. It pings the node, gives up a silent one, and renews the token. */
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
  #timer: ReturnType<typeof setInterval> | undefined;
  /** None once the socket has ended. */
  #resolveLost: ((loss: Loss) => void) | undefined;

  /** `token` has opened the socket, and came from `tokens`. */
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

  /** Passes messages to the owner from now on. */
  start(owner: Owner): void {
    if (this.#resolveLost === undefined) return;
    this.#socket.addEventListener("message", ({ data }) => this.#receive(String(data), owner));
    this.#timer = setInterval(() => this.#tick(owner), this.#limits.tickMs);
  }

  send(text: string): void {
    if (this.#resolveLost !== undefined) this.#socket.send(text);
  }

  /** Ends the socket. A `final` loss ends the session at the node too. */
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
      this.close({ kind: "broken", reason: `${this.#url} has sent a message that is no JSON object` });
    } else if (message.id === null && this.version === 2) {
      // Nobody knows whether that message has taken a number. With version 1, this is the answer to a ping.
      this.close({ kind: "final", reason: `${this.#url} could not read a message: ${JSON.stringify(message.error)}` });
    } else if (message.id === RENEWAL) {
      if (message.error === undefined) this.#token = this.#offered;
      this.#planRenewal();
    } else {
      owner.receive(message);
    }
  }

  /** Counts ticks and not time, since a program that was paused has not had the chance to hear the node. */
  #tick(owner: Owner): void {
    this.#quietTicks += 1;
    if (this.#quietTicks * this.#limits.tickMs > owner.maxSilenceMs()) {
      // A node that has lost its power does not close the connection.
      this.close({ kind: "broken", reason: `${this.#url} does not answer` });
    } else if (owner.isReady()) {
      if (this.#quietTicks === QUIET_TICKS) this.send('{"id":0,"ping":true}');
      if (Date.now() >= this.#renewAt) void this.#renew();
    }
  }

  /** Asks for another token after half of the remaining time. A function with a cache is thus asked ever more often. */
  #planRenewal(): void {
    if (this.version === 2 && typeof this.#tokens === "function") {
      this.#renewAt = (Date.now() + expiryOf(this.#token)) / 2;
    }
  }

  async #renew(): Promise<void> {
    this.#renewAt = Number.POSITIVE_INFINITY;
    // The present token still holds if the function fails.
    this.#offered = await tokenOf(this.#tokens).catch(() => undefined);
    if (this.#offered === undefined || this.#offered === this.#token) this.#planRenewal();
    else this.send(JSON.stringify({ id: RENEWAL, token: this.#offered }));
  }
}

/** Leaves a socket without ending its session. The package `ws` can do so without waiting for a dead node. */
export function abandon(socket: WebSocket & { terminate?: () => void }): void {
  if (socket.terminate !== undefined) socket.terminate();
  else socket.close(GIVEN_UP);
}
