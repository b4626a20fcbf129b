import { Calls, type Pending } from "./calls.js";
import type { LiveOptions } from "./client.js";
import type { Dialer } from "./dialer.js";
import { amended, describe, toError, ZraftError } from "./error.js";
import { byteLength, MAX_ARGUMENTS_BYTES, toJson, tooLarge } from "./json.js";
import type { Limits } from "./limits.js";
import { Mailbox } from "./mailbox.js";
import type { Loss, Message, Socket } from "./socket.js";

/** Maximum number of calls and queries in flight. A node stops reading from the socket at 256. */
const MAX_UNANSWERED = 255;

/** Maximum size of the socket's send buffer, in bytes. */
const MAX_UNSENT_BYTES = 16 << 20;

/** Maximum size of the arguments, by protocol version. A node closes the socket if they are larger. */
const MAX_BYTES = { 1: 1 << 20, 2: MAX_ARGUMENTS_BYTES };

/** Room for the function name and options. A message may exceed the limit by 4 KiB, and the rest is for numbers. */
const ENVELOPE_BYTES = 4_000;

/** A request fails after this many sockets broke while it waited. The link might be too slow for it or its response. */
const MAX_LOSSES = 5;

/** A cluster without a leader keeps its sessions, so only a node can tell whether one has expired. */
const DEFAULT_RESUME_TIMEOUT_MS = 60_000;

/** The statuses of a refused resume that every other node would also return. */
const FINAL = [400, 403, 410];

/**
 * The state of a session. It is `suspended` while no node is connected, or the node cannot reach the cluster. Until it
 * is `open` again, assume that other clients might have acquired what it held.
 */
export type SessionState = "open" | "suspended" | "ended";

/** A change in the state of a session. */
export type SessionEvent = { type: "suspended" } | { type: "resumed" } | { type: "ended"; reason: string };

/** Options of a session. */
export interface SessionOptions {
  /** The timeout for opening the session. */
  timeoutMs?: number | undefined;
  /** Aborts opening the session. */
  signal?: AbortSignal | undefined;
  /** How long the session tries to resume after losing its connection. The default is 60 s. */
  resumeTimeoutMs?: number | undefined;
  /** Called when the state of the session changes. After `ended`, open a new session. */
  onEvent?: ((event: SessionEvent) => void) | undefined;
}

/** Options of a command in a session. */
export interface SessionCallOptions {
  /** If true, the keys that the function creates are deleted when the session ends. */
  ephemeral?: boolean | undefined;
}

interface LiveQuery extends Pending {
  readonly mailbox: Mailbox;
  /** Whether it has had a response on the current socket. */
  isAnswered: boolean;
}

/**
 * A session with a cluster, opened by {@link Zraft.session}. Its commands run exactly once and in order, and it can own
 * ephemeral data. If the connection is lost, the session resumes on any node.
 */
export class Session {
  /** Tells it from a `Cluster`. */
  readonly kind = "session";
  readonly #dialer: Dialer;
  readonly #limits: Limits;
  readonly #options: SessionOptions;
  readonly #calls = new Calls();
  readonly #queries = new Map<unknown, Pending>();
  readonly #live = new Map<unknown, LiveQuery>();
  readonly #ending = new AbortController();
  /** The latest socket. */
  #socket: Socket;
  /** Whether the connected node is serving the session. */
  #isReady = false;
  #lastId = 0;
  #state: SessionState = "open";
  #end = "";
  #opened: Message | undefined;

  /** @internal */
  constructor(dialer: Dialer, socket: Socket, limits: Limits, options: SessionOptions) {
    this.#dialer = dialer;
    this.#socket = socket;
    this.#limits = limits;
    this.#options = options;
    void this.#run()
      .catch(describe)
      .then((reason) => this.#ended(reason));
  }

  get state(): SessionState {
    return this.#state;
  }

  /** The ID that the component sees. The first command assigns it, on nodes of version 0.3.0 or later. */
  get id(): number | undefined {
    return this.#opened?.session_id;
  }

  /** @internal How long the session outlives its socket at least, or 0 before the first command. */
  get timeoutMs(): number {
    return this.#opened?.timeout_ms ?? 0;
  }

  /** Calls a function as a command. While the session is suspended, this waits. */
  async call<T = unknown>(name: string, args: object = [], options: SessionCallOptions = {}): Promise<T> {
    return (await this.callWithIndex(name, args, options)).result as T;
  }

  /** @internal Like `call`, but also returns the command's log index. */
  callWithIndex(
    name: string,
    args: object,
    { ephemeral = false }: SessionCallOptions,
  ): Promise<{ result: unknown; index: number }> {
    return new Promise((answer, reject) => {
      this.#checkRoom();
      const members = `${membersOf("call", name, args)},"ephemeral":${Boolean(ephemeral)}`;
      const resolve = (result: unknown, index = 0) => answer({ result, index });
      const call = { ...this.#prepare(members), resolve, reject };
      this.#calls.add(call);
      this.#send(call, this.#calls.message(call));
    });
  }

  /** Calls a function as a query. While the session is suspended, this waits. */
  query<T = unknown>(name: string, args: object = []): Promise<T> {
    return new Promise<unknown>((resolve, reject) => {
      this.#checkRoom();
      const query = { ...this.#prepare(membersOf("query", name, args)), resolve, reject };
      this.#queries.set(query.id, query);
      this.#send(query);
    }) as Promise<T>;
  }

  /**
   * Subscribes to a query: yields the current result, and then each new result. If results change faster than you read
   * them, intermediate ones are skipped. With `onError`, errors of the function do not end the query.
   */
  async *live<T = unknown>(
    name: string,
    args: object = [],
    { signal, onError }: LiveOptions = {},
  ): AsyncGenerator<T, void> {
    signal?.throwIfAborted();
    const mailbox = new Mailbox();
    const live: LiveQuery = {
      ...this.#prepare(membersOf("live", name, args)),
      mailbox,
      isAnswered: false,
      resolve: (result) => mailbox.put({ result }),
      reject: (error) => mailbox.end(error),
    };
    this.#live.set(live.id, live);
    this.#send(live);
    try {
      yield* mailbox.read(signal, onError) as AsyncGenerator<T, void>;
    } finally {
      if (this.#live.delete(live.id) && this.#isReady) this.#socket.send(`{"id":${live.id},"cancel":true}`);
    }
  }

  /** Ends the session and deletes its ephemeral data. */
  close(): void {
    this.#ended("it was closed");
  }

  #checkRoom(): void {
    if (this.#calls.size + this.#queries.size >= MAX_UNANSWERED) {
      throw new ZraftError(429, `${MAX_UNANSWERED} calls of this session have no answer yet: wait for one`);
    }
  }

  /** Checks that a request can be sent, and gives it an ID. */
  #prepare(members: string): Omit<Pending, "resolve" | "reject"> {
    if (this.#state === "ended") throw new ZraftError(0, `the session has ended: ${this.#end}`);
    const bytes = byteLength(members);
    const maxBytes = MAX_BYTES[this.#isReady ? this.#socket.version : 2];
    if (bytes > maxBytes + ENVELOPE_BYTES) throw tooLarge(bytes, maxBytes);
    if (this.#isReady && this.#socket.unsentBytes > MAX_UNSENT_BYTES) {
      throw new ZraftError(429, "the connection is slow, and much is waiting: wait for answers");
    }
    this.#lastId += 1;
    return { id: this.#lastId, members, bytes, sends: 0, losses: 0 };
  }

  /** Sends a request if connected. Otherwise it is sent with all unanswered requests after reconnecting. */
  #send(request: Pending, message = `{"id":${request.id},${request.members}}`): void {
    if (!this.#isReady) return;
    request.sends += 1;
    this.#socket.send(message);
  }

  /** Serves the socket and reconnects. Returns the reason why the session ended. */
  async #run(): Promise<string> {
    const { signal } = this.#ending;
    while (!signal.aborted) {
      this.#attach();
      const loss = await this.#socket.lost;
      if (loss.kind === "final") return loss.reason;
      this.#dialer.lost(loss.reason, this.#isReady);
      if (this.#isReady) this.#suspend(loss);
      this.#socket = await this.#dialer.open(signal);
    }
    this.#socket.close({ kind: "final", reason: this.#end });
    return this.#end;
  }

  #attach(): void {
    this.#socket.start({
      receive: (message) => (this.#isReady ? this.#receive(message) : this.#receiveResumed(message)),
      isReady: () => this.#isReady,
      maxSilenceMs: () => this.#maxSilenceMs(),
    });
    if (this.#calls.isOpen) this.#socket.send(this.#calls.resumption(this.#socket.version === 2));
    else this.#resume();
  }

  /** Returns the silence timeout. Each loss doubles it, since browsers do not show a message that is arriving. */
  #maxSilenceMs(): number {
    const { silenceMs } = this.#limits;
    if (!this.#isReady) return this.#dialer.isOverdue ? 0 : this.#dialer.limitMs(silenceMs);
    return silenceMs * 2 ** Math.max(0, ...this.#waiting().map(({ losses }) => losses));
  }

  /** Returns the unanswered requests, in the order in which a new socket resends them. */
  #waiting(): Pending[] {
    const live = [...this.#live.values()].filter(({ isAnswered }) => !isAnswered);
    return [...this.#calls.unanswered, ...this.#queries.values(), ...live];
  }

  #suspend({ kind, reason }: Loss): void {
    this.#isReady = false;
    this.#dialer.allow(this.#options.resumeTimeoutMs ?? DEFAULT_RESUME_TIMEOUT_MS);
    if (!this.#calls.isOpen) {
      // These calls might have opened a session, which cannot be resumed without its ticket.
      for (const call of this.#calls.unanswered)
        this.#fail(call, new ZraftError(0, `the connection is lost: ${reason}`));
    }
    if (kind === "broken") {
      const waiting = this.#waiting();
      for (const request of waiting) request.losses = Math.min(MAX_LOSSES, request.losses + 1);
      // Fail only the first request: the others might just have been stuck behind it.
      const first = waiting.find(({ losses }) => losses === MAX_LOSSES);
      const detail = `the connection was lost ${MAX_LOSSES} times before the answer; it may be too slow for this request: ${reason}`;
      // A backend has no placeholder that could consume the number of a call.
      if (this.#dialer.purpose === "backend" && this.#calls.unanswered.some((call) => call === first))
        this.#ended(detail);
      else if (first !== undefined) this.#fail(first, new ZraftError(0, detail));
    }
    for (const live of this.#live.values()) live.isAnswered = false;
    this.#report("suspended");
  }

  #receiveResumed({ id, error }: Message): void {
    if (id !== 0) return;
    if (error === undefined) {
      this.#resume();
      return;
    }
    const { status, detail } = toError(error);
    this.#socket.close({ kind: FINAL.includes(status) ? "final" : "refused", reason: detail });
  }

  /** Resends all unanswered requests. */
  #resume(): void {
    this.#isReady = true;
    const maxBytes = MAX_BYTES[this.#socket.version];
    for (const request of this.#waiting()) {
      if (request.bytes > maxBytes + ENVELOPE_BYTES) this.#fail(request, tooLarge(request.bytes, maxBytes));
    }
    for (const call of this.#calls.replay()) {
      if (typeof call === "string") this.#socket.send(call);
      else this.#send(call, this.#calls.message(call));
    }
    for (const request of [...this.#queries.values(), ...this.#live.values()]) this.#send(request);
    this.#report("resumed");
  }

  #receive(message: Message): void {
    if (message.session === "opened") {
      this.#opened = message;
      this.#calls.opened(String(message.ticket));
    } else if (message.session === "suspended" || message.session === "resumed") {
      this.#report(message.session);
    }
    const error = message.error === undefined ? undefined : toError(message.error);
    const call = this.#calls.unanswered.find(({ id }) => id === message.id);
    const query = this.#queries.get(message.id);
    const live = this.#live.get(message.id);
    if (call !== undefined) {
      // In version 1, only the function's own result is known to come from the log.
      const isSettled = this.#socket.version === 2 || error === undefined || error.status === 422;
      this.#calls.answer(call, isSettled);
      if (error === undefined) call.resolve(message.result, message.index);
      else call.reject(isSettled || call.sends === 1 ? error : amended(error, { applied: "maybe" }));
    } else if (query !== undefined) {
      this.#queries.delete(query.id);
      if (error === undefined) query.resolve(message.result);
      else query.reject(error);
    } else if (live !== undefined) {
      live.isAnswered = true;
      live.losses = 0;
      if (error === undefined) live.resolve(message.result);
      else if (message.ended) this.#fail(live, error);
      else live.mailbox.put({ error });
    }
  }

  /** Fails a request. A call that was already sent is reported as possibly applied. */
  #fail(request: Pending, error: ZraftError): void {
    const isCall = !this.#queries.delete(request.id) && !this.#live.delete(request.id);
    if (isCall) this.#calls.remove(request);
    request.reject(isCall && request.sends > 0 ? amended(error, { applied: "maybe" }) : error);
  }

  #report(type: "suspended" | "resumed"): void {
    const state = type === "suspended" ? "suspended" : "open";
    if (this.#state === state || this.#state === "ended") return;
    this.#state = state;
    this.#options.onEvent?.({ type });
  }

  #ended(reason: string): void {
    if (this.#state === "ended") return;
    this.#state = "ended";
    this.#end = reason;
    this.#isReady = false;
    this.#socket.close({ kind: "final", reason });
    this.#ending.abort(new Error(reason));
    for (const request of [...this.#calls.unanswered, ...this.#queries.values(), ...this.#live.values()]) {
      this.#fail(request, new ZraftError(0, `the session has ended: ${reason}`));
    }
    this.#options.onEvent?.({ type: "ended", reason });
  }
}

/** Encodes the function name and arguments of a message as JSON, without the enclosing braces. */
function membersOf(kind: "call" | "query" | "live", name: string, args: object): string {
  return `"${kind}":${toJson(String(name))},"arguments":${toJson(args)}`;
}
