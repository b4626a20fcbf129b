import { Calls, type Pending } from "./calls.js";
import type { Dialer } from "./dialer.js";
import { amended, describe, toError, ZraftError } from "./error.js";
import { byteLength, MAX_ARGUMENTS_BYTES, toJson, tooLarge } from "./json.js";
import type { Limits } from "./limits.js";
import { Mailbox } from "./mailbox.js";
import type { Loss, Message, Socket } from "./socket.js";

/** Calls and queries without an answer. A node reads no more messages when there are 256. */
const MAX_UNANSWERED = 255;

/** What may wait in the socket. */
const MAX_UNSENT_BYTES = 16 << 20;

/** The largest arguments for each version of the protocol. A node drops the socket for more. */
const MAX_BYTES = { 1: 1 << 20, 2: MAX_ARGUMENTS_BYTES };

/** A message may be 4 KiB larger than that. This much of it is for the function's name and options, the rest for numbers. */
const ENVELOPE_BYTES = 4_000;

/** A request fails when this many sockets have broken while it waited. The link may be too slow for it, or for its answer. */
const MAX_LOSSES = 5;

/** A cluster without a leader keeps its sessions, so only a node can say that one has ended. */
const DEFAULT_RESUME_TIMEOUT_MS = 60_000;

/** Refusals of a resume that every node would repeat. */
const FINAL = [400, 403, 410];

/**
 * `suspended`: no node is connected, or the node cannot reach the cluster. Then others may hold what the session held, until it is
 * `open` again.
 */
export type SessionState = "open" | "suspended" | "ended";

/** What has become of a session. */
export type SessionEvent = { type: "suspended" } | { type: "resumed" } | { type: "ended"; reason: string };

/** Options of a session. */
export interface SessionOptions {
  /** How long it may take to open it. */
  timeoutMs?: number | undefined;
  /** Gives up opening it when it is aborted. */
  signal?: AbortSignal | undefined;
  /** For how long it tries to resume after it has lost its connection: 60 s unless it says otherwise. */
  resumeTimeoutMs?: number | undefined;
  /** Is told what becomes of the session. Once it has ended, open another one. */
  onEvent?: ((event: SessionEvent) => void) | undefined;
}

/** Options of a command in a session. */
export interface SessionCallOptions {
  /** The keys that the function creates live as long as the session. */
  ephemeral?: boolean | undefined;
}

interface LiveQuery extends Pending {
  readonly mailbox: Mailbox;
  /** Whether it has an answer on the present socket. */
  isAnswered: boolean;
}

/**
 * A session with a cluster. Commands run once each, in the order of the calls. Data can end with the session. If its connection is
 * lost, it resumes at any node. {@link Zraft.session} opens it.
 */
export class Session {
  readonly #dialer: Dialer;
  readonly #limits: Limits;
  readonly #options: SessionOptions;
  readonly #calls = new Calls();
  readonly #queries = new Map<unknown, Pending>();
  readonly #live = new Map<unknown, LiveQuery>();
  readonly #ending = new AbortController();
  /** The latest socket. */
  #socket: Socket;
  /** Whether its node serves the session. */
  #isReady = false;
  #lastId = 0;
  #state: SessionState = "open";
  #end = "";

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

  /** Calls a function as a command. While the session is suspended, this waits. */
  call<T = unknown>(name: string, args: object = [], { ephemeral = false }: SessionCallOptions = {}): Promise<T> {
    return new Promise<unknown>((resolve, reject) => {
      this.#checkRoom();
      const members = `${membersOf("call", name, args)},"ephemeral":${Boolean(ephemeral)}`;
      const call = { ...this.#prepare(members), resolve, reject };
      this.#calls.add(call);
      this.#send(call, this.#calls.message(call));
    }) as Promise<T>;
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
   * Calls a function as a query, now and whenever the answer has changed. If answers change faster than they are read, some in
   * between are left out. With `onError`, errors of the function do not end it.
   */
  async *live<T = unknown>(
    name: string,
    args: object = [],
    { signal, onError }: { signal?: AbortSignal; onError?: (error: ZraftError) => void } = {},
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

  /** Ends the session, and all data that lives as long. */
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

  /** Sends a request, unless the connection is lost. Then the next one begins with all that has no answer. */
  #send(request: Pending, message = `{"id":${request.id},${request.members}}`): void {
    if (!this.#isReady) return;
    request.sends += 1;
    this.#socket.send(message);
  }

  /** Uses one socket after the other. Returns why the session ends. */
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

  /** On a slow link, a large message holds back the answer to a ping. So each loss doubles the time for what still waits. */
  #maxSilenceMs(): number {
    const { silenceMs } = this.#limits;
    if (!this.#isReady) return this.#dialer.isOverdue ? 0 : this.#dialer.limitMs(silenceMs);
    return silenceMs * 2 ** Math.max(0, ...this.#waiting().map(({ losses }) => losses));
  }

  /** The requests that wait for an answer, in the order in which a new socket sends them. */
  #waiting(): Pending[] {
    const live = [...this.#live.values()].filter(({ isAnswered }) => !isAnswered);
    return [...this.#calls.unanswered, ...this.#queries.values(), ...live];
  }

  #suspend({ kind, reason }: Loss): void {
    this.#isReady = false;
    this.#dialer.allow(this.#options.resumeTimeoutMs ?? DEFAULT_RESUME_TIMEOUT_MS);
    if (!this.#calls.isOpen) {
      // They may have opened a session that nobody can resume.
      for (const call of this.#calls.unanswered)
        this.#fail(call, new ZraftError(0, `the connection is lost: ${reason}`));
    }
    if (kind === "broken") {
      const waiting = this.#waiting();
      for (const request of waiting) request.losses = Math.min(MAX_LOSSES, request.losses + 1);
      // The others may only have been stuck behind the first one.
      const first = waiting.find(({ losses }) => losses === MAX_LOSSES);
      const detail = `the connection was lost ${MAX_LOSSES} times before the answer; it may be too slow for this request: ${reason}`;
      if (first !== undefined) this.#fail(first, new ZraftError(0, detail));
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

  /** Sends all that has no answer. */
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
    if (message.session === "opened") this.#calls.opened(String(message.ticket));
    else if (message.session === "suspended" || message.session === "resumed") this.#report(message.session);
    const error = message.error === undefined ? undefined : toError(message.error);
    const call = this.#calls.unanswered.find(({ id }) => id === message.id);
    const query = this.#queries.get(message.id);
    const live = this.#live.get(message.id);
    if (call !== undefined) {
      // With version 1, only the function's own answer is known to come from the log.
      const isSettled = this.#socket.version === 2 || error === undefined || error.status === 422;
      this.#calls.answer(call, isSettled);
      if (error === undefined) call.resolve(message.result);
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

  /** Ends a request with an error. A call that was sent may have been applied. */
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

/** The members of a message that name a function and its arguments, as JSON. */
function membersOf(kind: "call" | "query" | "live", name: string, args: object): string {
  return `"${kind}":${toJson(String(name))},"arguments":${toJson(args)}`;
}
