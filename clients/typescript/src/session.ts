import { readProblem, ZraftError } from "./error.js";
import { toJson } from "./json.js";
import { Mailbox } from "./mailbox.js";
import { begin, type OpenSocket, type Sockets } from "./socket.js";
import { within } from "./time.js";

/** Calls and queries without an answer. A node reads no more messages when there are 256. */
const MAX_UNANSWERED = 255;

/** What may wait in the socket. */
const MAX_UNSENT_BYTES = 16 << 20;

/** After this time without a message, the node is asked for one. After another, it is given up. */
const QUIET_MS = 3_000;

/** For how long another node is looked for if there is no session yet. */
const RECONNECT_MS = 10_000;

/** What passes, here or at another node. */
const PASSING = [429, 503, 504];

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
  /** Is told what becomes of the session. Once it has ended, open another one. */
  onEvent?: ((event: SessionEvent) => void) | undefined;
}

/** Options of a command in a session. */
export interface SessionCallOptions {
  /** The keys that the function creates live as long as the session. */
  ephemeral?: boolean | undefined;
}

/** A call or a query. */
interface Asked {
  readonly message: object;
  resolve: (result: unknown) => void;
  reject: (error: ZraftError) => void;
  isAnswered: boolean;
}

interface LiveQuery {
  readonly message: object;
  readonly mailbox: Mailbox;
  last: unknown;
  /** The last answer on an earlier socket, as JSON, until there is another one. */
  lastBefore?: string | undefined;
}

interface Message {
  id?: unknown;
  result?: unknown;
  error?: unknown;
  ended?: boolean;
  session?: "opened" | "suspended" | "resumed";
  ticket?: string;
  timeout_ms?: number;
}

/**
 * A session with a cluster. Commands run once each, in the order of the calls. Data can end with the session. If its connection is
 * lost, it goes on at any node, unless that takes longer than the cluster waits. {@link Zraft.session} opens it.
 */
export class Session {
  readonly #sockets: Sockets;
  readonly #onEvent: SessionOptions["onEvent"];
  /** None while the connection is lost. */
  #open: OpenSocket | undefined;
  /** The calls from the oldest without an answer on, by their IDs. */
  readonly #calls = new Map<number, Asked>();
  readonly #queries = new Map<number, Asked>();
  readonly #live = new Map<number, LiveQuery>();
  #lastId = 0;
  /** How to resume the session, once there is one. */
  #ticket: { text: string; timeoutMs: number } | undefined;
  /** How many calls of the session came before those in `#calls`. */
  #answered = 0;
  /** How many calls of the session were sent before the connection was lost. */
  #sent = 0;
  #state: SessionState = "open";
  #end = "";
  /** Whether a message has come since the last look. */
  #wasHeard = true;
  readonly #timer: ReturnType<typeof setInterval>;
  readonly #ending = new AbortController();

  /** @internal */
  constructor(sockets: Sockets, open: OpenSocket, onEvent: SessionOptions["onEvent"]) {
    this.#sockets = sockets;
    this.#onEvent = onEvent;
    this.#use(open);
    this.#timer = setInterval(() => this.#look(), QUIET_MS);
  }

  get state(): SessionState {
    return this.#state;
  }

  /** Calls a function as a command. While the session is suspended, this waits. */
  call<T = unknown>(name: string, args: object = [], { ephemeral = false }: SessionCallOptions = {}): Promise<T> {
    return this.#ask(this.#calls, { call: name, arguments: args, ephemeral }) as Promise<T>;
  }

  /** Calls a function as a query. While the session is suspended, this waits. */
  query<T = unknown>(name: string, args: object = []): Promise<T> {
    return this.#ask(this.#queries, { query: name, arguments: args }) as Promise<T>;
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
    const abort = () => mailbox.end(signal?.reason);
    signal?.addEventListener("abort", abort);
    const message = { live: name, arguments: args };
    const id = this.#begin(message);
    this.#live.set(id, { message, mailbox, last: undefined });
    try {
      for (;;) {
        const news = await mailbox.next();
        if ("result" in news) yield news.result as T;
        else if (onError !== undefined) onError(news.error);
        else throw news.error;
      }
    } finally {
      signal?.removeEventListener("abort", abort);
      if (this.#live.delete(id)) this.#send(id, { cancel: true });
    }
  }

  /** Ends the session, and all data that lives as long. */
  close(): void {
    this.#open?.socket.close(1000);
    this.#ended("it was closed");
  }

  #ask(asked: Map<number, Asked>, message: object): Promise<unknown> {
    return new Promise((resolve, reject) => {
      if (this.#calls.size + this.#queries.size >= MAX_UNANSWERED) {
        throw new ZraftError(429, `${MAX_UNANSWERED} calls of this session have no answer yet: wait for one`);
      }
      asked.set(this.#begin(message), { message, resolve, reject, isAnswered: false });
    });
  }

  /** Sends a message with a new ID, which it returns. */
  #begin(message: object): number {
    if (this.#state === "ended") throw new ZraftError(0, `the session has ended: ${this.#end}`);
    if ((this.#open?.socket.bufferedAmount ?? 0) > MAX_UNSENT_BYTES) {
      throw new ZraftError(429, "the connection is slow, and much is waiting: wait for answers");
    }
    this.#lastId += 1;
    this.#send(this.#lastId, message);
    return this.#lastId;
  }

  /** Sends a message, unless the connection is lost. Then the next one begins with all that has no answer. */
  #send(id: number, message: object): void {
    const answered = "call" in message ? { answered: this.#answered } : {};
    this.#open?.socket.send(toJson({ id, ...message, ...answered }));
  }

  #use(open: OpenSocket): void {
    this.#open = open;
    this.#wasHeard = true;
    const isUsed = () => this.#open === open;
    const { socket, node } = open;
    socket.addEventListener("message", ({ data }) => isUsed() && this.#receive(JSON.parse(String(data))));
    socket.addEventListener("close", ({ reason }) => isUsed() && this.#lost(reason || `${node.url} has gone`));
    for (const [id, { message }] of [...this.#calls, ...this.#queries]) this.#send(id, message);
    for (const [id, live] of this.#live) {
      live.lastBefore = JSON.stringify(live.last);
      this.#send(id, live.message);
    }
  }

  #receive(message: Message): void {
    this.#wasHeard = true;
    if (message.session === "opened") {
      // The node has refused all earlier calls, so the oldest one here is the first of the session.
      this.#ticket = { text: String(message.ticket), timeoutMs: Number(message.timeout_ms) };
      return;
    }
    if (message.session !== undefined) {
      this.#tell(message.session);
      return;
    }
    const id = Number(message.id);
    const live = this.#live.get(id);
    if (live !== undefined) {
      this.#receiveLive(id, live, message);
      return;
    }
    const asked = this.#calls.get(id) ?? this.#queries.get(id);
    this.#queries.delete(id);
    if (asked === undefined) return;
    asked.isAnswered = true;
    if (message.error === undefined) asked.resolve(message.result);
    else asked.reject(toError(message.error));
    // Later calls are kept, because the number of a call is its place.
    for (const [id, { isAnswered }] of this.#calls) {
      if (!isAnswered) break;
      this.#calls.delete(id);
      if (this.#ticket !== undefined) this.#answered += 1;
    }
  }

  #receiveLive(id: number, live: LiveQuery, message: Message): void {
    if (message.ended) this.#live.delete(id);
    if (message.error === undefined) {
      const isKnown = live.lastBefore !== undefined && live.lastBefore === JSON.stringify(message.result);
      live.last = message.result;
      if (!isKnown) live.mailbox.put({ result: message.result });
    } else if (message.ended) {
      live.mailbox.end(toError(message.error));
    } else {
      live.mailbox.put({ error: toError(message.error) });
    }
    live.lastBefore = undefined;
  }

  #tell(type: "suspended" | "resumed"): void {
    const state = type === "suspended" ? "suspended" : "open";
    if (this.#state === state) return;
    this.#state = state;
    this.#onEvent?.({ type });
  }

  /** A node that has lost its power does not close the connection. */
  #look(): void {
    const open = this.#open;
    if (open === undefined) return;
    if (this.#wasHeard) {
      this.#wasHeard = false;
      // The node answers at once that this asks for nothing.
      open.socket.send(toJson({ id: 0 }));
      return;
    }
    this.#sockets.giveUp(open);
    this.#lost(`${open.node.url} does not answer`);
  }

  /** Goes on at any node. */
  #lost(reason: string): void {
    this.#open = undefined;
    this.#sent = this.#answered + this.#calls.size;
    if (this.#ticket === undefined) {
      // They may have opened a session that nobody can resume.
      const error = new ZraftError(0, `the connection is lost: ${reason}`, "maybe");
      for (const { reject } of this.#calls.values()) reject(error);
      this.#calls.clear();
    }
    this.#tell("suspended");
    this.#reconnect().then(
      () => this.#tell("resumed"),
      (error: Error) => this.#ended(`${reason}; ${error.message}`),
    );
  }

  async #reconnect(): Promise<void> {
    const { signal } = this.#ending;
    const end = performance.now() + (this.#ticket?.timeoutMs ?? RECONNECT_MS);
    for (;;) {
      const open = await this.#sockets.open(end - performance.now(), signal);
      const problem = await this.#resume(open.socket, end);
      if (signal.aborted) {
        // Whoever has closed the session meanwhile is done with it.
        open.socket.close(1000);
        return;
      }
      if (problem === undefined) {
        this.#use(open);
        return;
      }
      this.#sockets.giveUp(open);
      if (!PASSING.includes(problem.status)) throw problem;
    }
  }

  /** Returns why a node does not go on with the session. */
  async #resume(socket: WebSocket, end: number): Promise<ZraftError | undefined> {
    if (this.#ticket === undefined) return undefined;
    const message = { id: 0, resume: this.#ticket.text, calls: this.#sent, answered: this.#answered };
    const leftMs = Math.max(1, end - performance.now());
    return within(leftMs, this.#ending.signal, (signal) => begin(socket, message, signal));
  }

  #ended(reason: string): void {
    if (this.#state === "ended") return;
    this.#state = "ended";
    this.#end = reason;
    this.#open = undefined;
    clearInterval(this.#timer);
    this.#ending.abort(new Error(reason));
    const error = (applied: "no" | "maybe") => new ZraftError(0, `the session has ended: ${reason}`, applied);
    for (const { reject } of this.#calls.values()) reject(error("maybe"));
    for (const { reject } of this.#queries.values()) reject(error("no"));
    for (const { mailbox } of this.#live.values()) mailbox.end(error("no"));
    for (const asked of [this.#calls, this.#queries, this.#live]) asked.clear();
    this.#onEvent?.({ type: "ended", reason });
  }
}

function toError(document: unknown): ZraftError {
  return readProblem(document) ?? new ZraftError(0, "the node has sent an error that cannot be read", "maybe");
}
