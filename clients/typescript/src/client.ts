import { Backend, type Transport } from "./backends/backend.js";
import { BYTES, JSON_FORMAT } from "./backends/formats.js";
import { Kv } from "./backends/kv.js";
import { Locks } from "./backends/locks.js";
import { type Access, Dialer } from "./dialer.js";
import { ZraftError } from "./error.js";
import { eventStream } from "./following.js";
import { byteLength, MAX_ARGUMENTS_BYTES, toJson, tooLarge } from "./json.js";
import { LIMITS, type Limits } from "./limits.js";
import { follow, readStreams, type Source } from "./live.js";
import { Nodes } from "./nodes.js";
import { type Read, type Request, request } from "./requests.js";
import { Session, type SessionOptions } from "./session.js";
import { SharedSockets } from "./shared.js";
import { EventStream, type EventStreamOptions } from "./streams.js";
import type { Token } from "./token.js";

const DEFAULT_TIMEOUT_MS = 10_000;

/** A cluster with thousands of calls per second remembers request IDs for two minutes. Retries must end sooner. */
const MAX_CALL_TIMEOUT_MS = 100_000;

/** Maximum URL length. A node might drop the connection on a longer one, which would look like a transient error. */
const MAX_URL_BYTES = 60 << 10;

/** HTTP strips spaces from both ends of a header value. */
const REQUEST_ID = /^[!-~]([ -~]{0,126}[!-~])?$/;

/** Options for a {@link Zraft} client. */
export interface ZraftOptions {
  /** The URLs of the nodes, nearest first, such as `http://127.0.0.1:7400`. */
  nodes: readonly string[];
  /** The bearer token, or a function that returns a valid one. Without a token, calls are anonymous. */
  token?: Token | undefined;
  /** The timeout of a request, including all retries. The default is 10 s. */
  timeoutMs?: number | undefined;
  /** The WebSocket class for sessions. The default is the runtime's own. That of the `ws` package suits slow links better. */
  WebSocket?: new (
    url: string,
    protocols: string[],
  ) => object;
  /** Whether live queries share a WebSocket where they can. If false, each has an event stream. The default is true. */
  shareSocket?: boolean | undefined;
  /** @internal For tests. */
  limits?: Limits;
}

/** Options of a query. */
export interface QueryOptions {
  /** The timeout of this request, including all retries. */
  timeoutMs?: number | undefined;
  /** Aborts the request. */
  signal?: AbortSignal | undefined;
}

/** Options of a command. */
export interface CallOptions extends QueryOptions {
  /**
   * Makes the call idempotent: calls with the same request ID run only once. It consists of 1 to 128 ASCII characters,
   * with no space at either end. By default each call gets a random ID.
   */
  requestId?: string | undefined;
}

/** Options of a live query. */
export interface LiveOptions {
  /** Ends the query when aborted. */
  signal?: AbortSignal | undefined;
  /**
   * Called when the function returns an error or fails. The query then continues. Without this callback, the error ends
   * the query.
   */
  onError?: ((error: ZraftError) => void) | undefined;
}

/** The methods of {@link Zraft} for one cluster. */
export interface Cluster {
  readonly kind: "cluster";
  call<T = unknown>(name: string, args?: object, options?: CallOptions): Promise<T>;
  query<T = unknown>(name: string, args?: object, options?: QueryOptions): Promise<T>;
  live<T = unknown>(name: string, args?: object, options?: LiveOptions): AsyncGenerator<T, void>;
}

/**
 * A client for all clusters on a set of nodes. The `cluster` parameter is the name of a cluster's peers on those nodes.
 *
 * Pass arguments as an array, or as an object keyed by their WIT names. Integers above 2^53 - 1 are strings, and bytes
 * are base64. Arguments can also use `bigint` and `Uint8Array`. Failed calls throw a {@link ZraftError}.
 */
export class Zraft {
  readonly #options: ZraftOptions;
  readonly #nodes: Nodes;
  readonly #shared: SharedSockets;

  constructor(options: ZraftOptions) {
    this.#options = options;
    this.#nodes = new Nodes(options.nodes);
    this.#shared = new SharedSockets(this.#nodes);
  }

  /**
   * Calls a function as a command, which runs exactly once even if it has to be resent. If a node fails, the client
   * retries on other nodes until the timeout.
   */
  async call<T = unknown>(cluster: string, name: string, args: object = [], options: CallOptions = {}): Promise<T> {
    return this.#command(post(path(cluster, "call", name), args), readJson<T>, options);
  }

  /** Calls a function as a read-only query. It observes every command that was acknowledged before it. */
  async query<T = unknown>(cluster: string, name: string, args: object = [], options: QueryOptions = {}): Promise<T> {
    return this.#request(post(path(cluster, "query", name), args), readJson<T>, options);
  }

  /**
   * Subscribes to a query: yields the current result, and then each new result. Arguments must be passed by name. The
   * query fails over to another node without missing a change, and never yields the same result twice in a row. If
   * results change faster than you read them, intermediate ones are skipped.
   *
   * The live queries of a cluster share a WebSocket. While there is none, each uses an event stream.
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
    const spec = eventStream(`${path(cluster, "query", name)}?${query}`);
    if (spec.path.length > MAX_URL_BYTES) {
      throw new ZraftError(413, "the arguments are too large for a URL: use a live query of a session");
    }
    const { token, limits = LIMITS, shareSocket = true } = this.#options;
    const streams: Source = (mailbox, signal) => readStreams(mailbox, this.#nodes, spec, { token, limits }, signal);
    const access = shareSocket ? this.#access() : undefined;
    // The query is sent again after a failure, when the caller might have changed its arguments.
    const source = access && this.#shared.source({ cluster, name, args: JSON.parse(toJson(args)), streams }, access);
    yield* follow(source ?? streams, options) as AsyncGenerator<T, void>;
  }

  /**
   * Follows a stream of a service or a backend. Resolves once a node has accepted the position, and keeps trying until
   * then. Both this and the stream can fail with `CursorExpiredError`, `NoSuchStreamError` and `StreamForbiddenError`.
   */
  events<T = unknown>(cluster: string, stream: string, options: EventStreamOptions = {}): Promise<EventStream<T>> {
    const { token, limits = LIMITS } = this.#options;
    return EventStream.open(this.#nodes, path(cluster, "streams", stream), { token, limits }, options);
  }

  /** Opens a session, which offers ordered calls, ephemeral data, and any number of live queries on one connection. */
  session(cluster: string, options: SessionOptions = {}): Promise<Session> {
    return this.#session(cluster, "service", options);
  }

  /** Returns a view of this client that is bound to one cluster, as generated clients expect. */
  cluster(cluster: string): Cluster {
    return {
      kind: "cluster",
      call: (name, args, options) => this.call(cluster, name, args, options),
      query: (name, args, options) => this.query(cluster, name, args, options),
      live: (name, args, options) => this.live(cluster, name, args, options),
    };
  }

  /** Returns a client for a cluster that runs a backend. Its commands, queries and replies are bytes. */
  backend(cluster: string): Backend {
    return new Backend(this.#transport(cluster), BYTES);
  }

  /** Like `backend`, for a backend whose messages are JSON. Integers above 2^53 - 1 are `bigint`s. */
  jsonBackend<Command = unknown, Query = unknown, Reply = unknown>(cluster: string): Backend<Command, Query, Reply> {
    return new Backend(this.#transport(cluster), JSON_FORMAT);
  }

  /** Returns a client for a cluster that runs the bundled backend `kv`. */
  kv(cluster: string): Kv {
    return new Kv(this.backend(cluster));
  }

  /** Opens a session with a cluster that runs the bundled backend `lock`. */
  locks(cluster: string, options: SessionOptions = {}): Promise<Locks> {
    return Locks.open(this.jsonBackend(cluster), options);
  }

  #transport(cluster: string): Transport {
    const headers = { "content-type": "application/octet-stream" };
    const read = (reply: Uint8Array, headers: Headers) => ({ reply, index: headers.get("zraft-index") });
    return {
      write: async (body, options) => {
        const { signal, timeoutMs } = options;
        const requestId = options.requestId ?? randomId();
        const spec = { method: "POST", path: path(cluster, "write"), headers, body } as const;
        const { reply, index } = await this.#command(spec, read, { signal, timeoutMs, requestId });
        if (index !== null) return { reply, index: Number(index), requestId };

        const detail = "the answer has no Zraft-Index: does something between this client and the node change it?";
        throw new ZraftError(502, detail, "maybe", undefined, { requestId });
      },
      query: (body, options) =>
        this.#request({ method: "POST", path: path(cluster, "query"), headers, body }, read, options),
      session: (options) => this.#session(cluster, "backend", options),
    };
  }

  async #session(cluster: string, purpose: "service" | "backend", options: SessionOptions): Promise<Session> {
    const access = this.#access();
    if (access === undefined) {
      throw new TypeError("this runtime has no WebSocket: pass that of the package `ws` as an option");
    }
    const dialer = new Dialer(this.#nodes, cluster, access, purpose);
    dialer.allow(options.timeoutMs ?? this.#options.timeoutMs ?? DEFAULT_TIMEOUT_MS);
    return new Session(dialer, await dialer.open(options.signal), access.limits, options);
  }

  /** Returns the settings for sockets, or `undefined` if the runtime has none. */
  #access(): Access | undefined {
    const { token, limits = LIMITS } = this.#options;
    const WebSocket = this.#options.WebSocket ?? (globalThis as { WebSocket?: ZraftOptions["WebSocket"] }).WebSocket;
    return WebSocket && { token, limits, WebSocket };
  }

  /** Sends a request with a request ID. */
  #command<T>(spec: Request, read: Read<T>, options: CallOptions): Promise<T> {
    const requestId = options.requestId ?? randomId();
    if (!REQUEST_ID.test(requestId)) {
      // Callers expect a `TypeError` here. It also gets the properties that describe the outcome of a call.
      const error = new TypeError("a request ID has 1 to 128 ASCII characters, with no space at either end");
      throw Object.assign(error, { status: 400, detail: error.message, applied: "no" });
    }
    if ((options.timeoutMs ?? this.#options.timeoutMs ?? 0) > MAX_CALL_TIMEOUT_MS) {
      throw new RangeError(`the timeout of a call is at most ${MAX_CALL_TIMEOUT_MS} ms`);
    }
    return this.#request({ ...spec, requestId }, read, options);
  }

  #request<T>(spec: Request, read: Read<T>, options: QueryOptions): Promise<T> {
    const { token } = this.#options;
    return request(this.#nodes, spec, read, {
      token,
      timeoutMs: options.timeoutMs ?? this.#options.timeoutMs ?? DEFAULT_TIMEOUT_MS,
      signal: options.signal,
    });
  }
}

function post(path: string, args: object) {
  const body = toJson(args);
  const bytes = byteLength(body);
  if (bytes > MAX_ARGUMENTS_BYTES) throw tooLarge(bytes, MAX_ARGUMENTS_BYTES);
  return { method: "POST", path, body, headers: { "content-type": "application/json" } } as const;
}

function readJson<T>(body: Uint8Array): T {
  return JSON.parse(new TextDecoder().decode(body));
}

function path(...parts: string[]): string {
  return `/v1/${parts.map(encodeURIComponent).join("/")}`;
}

/** Returns 128 random bits. Pages without HTTPS lack `crypto.randomUUID`. */
function randomId(): string {
  const words = crypto.getRandomValues(new Uint32Array(4));
  return Array.from(words, (word) => word.toString(16).padStart(8, "0")).join("");
}
