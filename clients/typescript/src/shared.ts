import { type Access, Dialer } from "./dialer.js";
import { isFunctionError, ZraftError } from "./error.js";
import { FINAL, type Source } from "./live.js";
import type { Mailbox } from "./mailbox.js";
import { backoffMs, type Nodes } from "./nodes.js";
import { Session } from "./session.js";
import { sleep, untilAborted, within } from "./time.js";
import { identityOf, type Token, tokenOf } from "./token.js";

/** Maximum number of live queries that a node accepts on one socket. */
const MAX_QUERIES = 256;
const MAX_ANONYMOUS_QUERIES = 16;

/** How long a lost socket tries to reconnect before its queries start over, and thus also try event streams. */
const RECONNECT_TIMEOUT_MS = 10_000;

/** The pause before the next attempt after sockets were refused. */
const REFUSED_PAUSE_MS = 30_000;

/** A live query outside a session. */
export interface SharedQuery {
  cluster: string;
  name: string;
  args: object;
  /** Follows the query while there is no socket. */
  streams: Source;
}

/**
 * Puts the live queries of a client on as few sockets as possible. Without HTTPS, browsers open at most six connections
 * to a node, so event streams would leave none for calls.
 */
export class SharedSockets {
  readonly #nodes: Nodes;
  readonly #sockets = new Set<SharedSocket>();

  constructor(nodes: Nodes) {
    this.#nodes = nodes;
  }

  /** Returns a source that retries like `query.streams`, and fails with the same errors. */
  source(query: SharedQuery, access: Access): Source {
    return async (mailbox, signal) => {
      for (let failures = 0; ; failures += 1) {
        // A socket keeps its caller, so a query must not join one that was opened for another user.
        const identity = identityOf(await tokenOf(access.token));
        signal.throwIfAborted();
        const socket = this.#join(query.cluster, identity, access);
        try {
          await socket.follow(query, mailbox, signal);
        } finally {
          socket.queries -= 1;
          if (socket.queries === 0) {
            this.#sockets.delete(socket);
            socket.close();
          }
        }
        await sleep(backoffMs(access.limits.firstPauseMs, failures), signal);
      }
    };
  }

  #join(cluster: string, identity: string | undefined, access: Access): SharedSocket {
    const key = JSON.stringify([cluster, identity]);
    const maxQueries = identity === undefined ? MAX_ANONYMOUS_QUERIES : MAX_QUERIES;
    let socket = [...this.#sockets].find((each) => each.key === key && each.queries < maxQueries && !each.hasEnded);
    if (socket === undefined) {
      const dialer = new Dialer(this.#nodes, cluster, { ...access, token: pinned(access.token, identity) }, "live");
      socket = new SharedSocket(key, dialer, access);
      this.#sockets.add(socket);
    }
    socket.queries += 1;
    return socket;
  }
}

/** A session that makes no calls, so the cluster keeps no state for it. It starts to connect immediately. */
class SharedSocket {
  /** Identifies the cluster and the caller. */
  readonly key: string;
  queries = 0;
  readonly #closing = new AbortController();
  /** Stops the event streams that stand in for the socket. */
  readonly #standIns = new Set<AbortController>();
  /** Resolves once the socket is open, has been refused, or is late. */
  readonly #tried: Promise<void>;
  #session: Session | undefined;

  constructor(key: string, dialer: Dialer, access: Access) {
    this.key = key;
    this.#tried = new Promise((resolve) => {
      const timer = setTimeout(resolve, access.limits.connectMs);
      const tried = () => {
        clearTimeout(timer);
        resolve();
      };
      // Only closing makes this fail.
      this.#connect(dialer, access, tried).then(tried, tried);
    });
  }

  get hasEnded(): boolean {
    return this.#session?.state === "ended";
  }

  /** Fills the mailbox. Returns after a transient error, and throws any other. */
  async follow({ name, args, streams }: SharedQuery, mailbox: Mailbox, signal: AbortSignal): Promise<void> {
    await within(Number.POSITIVE_INFINITY, signal, (signal) => untilAborted(this.#tried, signal));
    const session = this.#session ?? (await this.#standIn(streams, mailbox, signal));
    const onError = (error: ZraftError) => {
      if (!isFunctionError(error)) throw error;
      mailbox.put({ error });
    };
    try {
      for await (const result of session.live(name, args, { signal, onError })) mailbox.put({ result });
    } catch (error) {
      if (!(error instanceof ZraftError) || isFunctionError(error) || FINAL.includes(error.status)) throw error;
    }
  }

  close(): void {
    this.#closing.abort();
    this.#session?.close();
  }

  /** Reads event streams until the socket is open. The streams report why a caller is refused. */
  async #standIn(streams: Source, mailbox: Mailbox, signal: AbortSignal): Promise<Session> {
    signal.throwIfAborted();
    const standIn = new AbortController();
    const stop = () => standIn.abort();
    signal.addEventListener("abort", stop);
    this.#standIns.add(standIn);
    try {
      return await streams(mailbox, standIn.signal);
    } catch (error) {
      if (this.#session === undefined) throw error;
      return this.#session;
    } finally {
      this.#standIns.delete(standIn);
      signal.removeEventListener("abort", stop);
    }
  }

  async #connect(dialer: Dialer, { limits }: Access, onRefused: () => void): Promise<void> {
    const { signal } = this.#closing;
    dialer.allow(Number.POSITIVE_INFINITY);
    while (this.#session === undefined) {
      try {
        const socket = await dialer.open(signal);
        this.#session = new Session(dialer, socket, limits, { resumeTimeoutMs: RECONNECT_TIMEOUT_MS });
      } catch {
        onRefused();
        await sleep(REFUSED_PAUSE_MS, signal);
      }
    }
    if (signal.aborted) this.#session.close();
    for (const standIn of this.#standIns) standIn.abort();
  }
}

/** Returns a provider that fails once `token` identifies another caller. The queries then move to a new socket. */
function pinned(token: Token | undefined, identity: string | undefined): Token | undefined {
  if (typeof token !== "function") return token;
  return async () => {
    const current = await tokenOf(token);
    if (identityOf(current) !== identity) throw new ZraftError(401, "the token is now that of another caller");
    return current;
  };
}
