import { Dialer } from "./dialer.js";
import { ZraftError } from "./error.js";
import { byteLength, MAX_ARGUMENTS_BYTES, toJson, tooLarge } from "./json.js";
import { LIMITS, type Limits } from "./limits.js";
import { follow } from "./live.js";
import { Nodes } from "./nodes.js";
import { request } from "./requests.js";
import { Session, type SessionOptions } from "./session.js";
import type { Token } from "./token.js";

const DEFAULT_TIMEOUT_MS = 10_000;

/** A cluster that gets thousands of calls a second remembers request IDs for two minutes. No attempt comes later. */
const MAX_CALL_TIMEOUT_MS = 100_000;

/** No node reads a longer URL. It may drop the connection without an answer, which looks like a fault that passes. */
const MAX_URL_BYTES = 60 << 10;

/** HTTP drops spaces at the ends of a header. */
const REQUEST_ID = /^[!-~]([ -~]{0,126}[!-~])?$/;

/** Which nodes there are, and who asks. */
export interface ZraftOptions {
  /** Nodes of the cluster, nearest first: `http://127.0.0.1:7400`. */
  nodes: readonly string[];
  /** The bearer token, or a function that returns a valid one. */
  token?: Token | undefined;
  /** How long a call may take, with all repetitions: 10 s unless it says otherwise. */
  timeoutMs?: number | undefined;
  /** For sessions on Node.js before version 22, which has no `WebSocket`: that of the package `ws`. */
  WebSocket?: new (
    url: string,
    protocols: string[],
  ) => object;
  /** @internal For tests. */
  limits?: Limits;
}

/** Options of a query. */
export interface QueryOptions {
  /** How long it may take, with all repetitions. */
  timeoutMs?: number | undefined;
  /** Gives up when it is aborted. */
  signal?: AbortSignal | undefined;
}

/** Options of a command. */
export interface CallOptions extends QueryOptions {
  /** 1 to 128 ASCII characters, with no space at either end. The same call with the same ID runs once. Each call has one of its own otherwise. */
  requestId?: string | undefined;
}

/** Options of a live query. */
export interface LiveOptions {
  /** Ends the query when it is aborted. */
  signal?: AbortSignal | undefined;
  /** Is told when the function returns an error or fails. The query then goes on; without this, it ends with the error. */
  onError?: ((error: ZraftError) => void) | undefined;
}

/**
 * A client for all clusters on some nodes. `cluster` is the name that its peers have there.
 *
 * Arguments are an array of all, or an object with their names. Names are as in WIT. Integers above 2^53 - 1 are strings, and
 * as arguments `bigint` too. Bytes are base64, and as arguments `Uint8Array` too. Failed calls throw a {@link ZraftError}.
 */
export class Zraft {
  readonly #options: ZraftOptions;
  readonly #nodes: Nodes;

  constructor(options: ZraftOptions) {
    this.#options = options;
    this.#nodes = new Nodes(options.nodes);
  }

  /**
   * Calls a function as a command. It runs once, however often it has to be sent. If nodes fail, others are asked until the
   * time is over.
   */
  async call<T = unknown>(cluster: string, name: string, args: object = [], options: CallOptions = {}): Promise<T> {
    const { requestId = randomId() } = options;
    if (!REQUEST_ID.test(requestId)) {
      // Programs catch a `TypeError` for this. It has the members that say what became of the call.
      const error = new TypeError("a request ID has 1 to 128 ASCII characters, with no space at either end");
      throw Object.assign(error, { status: 400, detail: error.message, applied: "no" });
    }
    if ((options.timeoutMs ?? this.#options.timeoutMs ?? 0) > MAX_CALL_TIMEOUT_MS) {
      throw new RangeError(`the timeout of a call is at most ${MAX_CALL_TIMEOUT_MS} ms`);
    }
    return (await this.#request({ ...post(path(cluster, "call", name), args), requestId }, options)) as T;
  }

  /** Calls a function as a query, which cannot write. It sees every command that was acknowledged before. */
  async query<T = unknown>(cluster: string, name: string, args: object = [], options: QueryOptions = {}): Promise<T> {
    return (await this.#request(post(path(cluster, "query", name), args), options)) as T;
  }

  /**
   * Calls a function as a query, now and whenever the answer has changed. Arguments need their names here. The query goes on at
   * another node if one fails, misses no change and never gives the same answer twice in a row. If answers change faster than
   * they are read, some in between are left out.
   *
   * Browsers open only six connections to a node without HTTPS, and each of these queries takes one: use a session for many.
   */
  async *live<T = unknown>(
    cluster: string,
    name: string,
    args: object = {},
    options: LiveOptions = {},
  ): AsyncGenerator<T, void> {
    if (Array.isArray(args) && args.length > 0) {
      throw new TypeError("a live query takes its arguments as an object with their names");
    }
    const given = Object.entries(args).filter(([, value]) => value !== undefined);
    const query = new URLSearchParams(given.map(([key, value]) => [key, toJson(value)]));
    const wanted = {
      method: "GET",
      path: `${path(cluster, "query", name)}?${query}`,
      headers: { accept: "text/event-stream" },
    } as const;
    if (wanted.path.length > MAX_URL_BYTES) {
      throw new ZraftError(413, "the arguments are too large for a URL: use a live query of a session");
    }
    const { signal, onError } = options;
    const { token, limits = LIMITS } = this.#options;
    yield* follow(this.#nodes, wanted, { token, limits, signal, onError }) as AsyncGenerator<T, void>;
  }

  /** Opens a session: calls that run in order, data that ends with it, and any number of live queries on one connection. */
  async session(cluster: string, options: SessionOptions = {}): Promise<Session> {
    const { token, limits = LIMITS } = this.#options;
    const WebSocket = this.#options.WebSocket ?? (globalThis as { WebSocket?: ZraftOptions["WebSocket"] }).WebSocket;
    if (WebSocket === undefined) {
      throw new TypeError("there is no WebSocket: use Node.js 22, or pass that of the package `ws` as an option");
    }
    const dialer = new Dialer(this.#nodes, cluster, { token, limits, WebSocket });
    dialer.allow(options.timeoutMs ?? this.#options.timeoutMs ?? DEFAULT_TIMEOUT_MS);
    return new Session(dialer, await dialer.open(options.signal), limits, options);
  }

  #request(wanted: Parameters<typeof request>[1], { timeoutMs, signal }: QueryOptions): Promise<unknown> {
    const { token } = this.#options;
    return request(this.#nodes, wanted, {
      token,
      timeoutMs: timeoutMs ?? this.#options.timeoutMs ?? DEFAULT_TIMEOUT_MS,
      signal,
    });
  }
}

function post(path: string, args: object) {
  const body = toJson(args);
  const bytes = byteLength(body);
  if (bytes > MAX_ARGUMENTS_BYTES) throw tooLarge(bytes, MAX_ARGUMENTS_BYTES);
  return { method: "POST", path, body, headers: { "content-type": "application/json" } } as const;
}

function path(cluster: string, way: "call" | "query", name: string): string {
  return `/v1/${encodeURIComponent(cluster)}/${way}/${encodeURIComponent(name)}`;
}

/** 128 random bits. Node.js 18 and pages without HTTPS lack `crypto.randomUUID`. */
function randomId(): string {
  const { crypto } = globalThis as { crypto?: Crypto };
  const words = crypto?.getRandomValues(new Uint32Array(4)) ?? Array.from({ length: 4 }, () => Math.random() * 2 ** 32);
  return Array.from(words, (word) => Math.floor(word).toString(16).padStart(8, "0")).join("");
}
