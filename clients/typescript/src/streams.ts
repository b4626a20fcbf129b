import { bytes } from "./codecs.js";
import { describe, ZraftError } from "./error.js";
import type { ServerEvent } from "./events.js";
import { eventStream, problemOf, type StreamAccess, subscribe } from "./following.js";
import type { Nodes } from "./nodes.js";
import { Refusal } from "./requests.js";

/** The statuses of the problems after which a stream resumes. */
const TRANSIENT = [429, 503, 504];

/** The reason with which `close` interrupts a read. */
const CLOSED = Symbol("closed");

/** Options of a stream of events. */
export interface EventStreamOptions {
  /** A cursor, `start` for the oldest entry that is kept, or `now`, which is the default. */
  after?: string | undefined;
  /** Ends the stream when aborted. The next read then throws the signal's reason. */
  signal?: AbortSignal | undefined;
}

/** All events that one entry of the log has emitted into a stream. */
export interface StreamEntry<T = unknown> {
  /** Pass this as `after` to continue with the next entry. */
  cursor: string;
  /** The entry's index in the log. */
  index: number;
  /** The entry's time, in milliseconds since the Unix epoch. */
  timeMs: number;
  /** JSON values for a service, and `Uint8Array`s for a backend. */
  events: T[];
}

/** An entry, or the cursor of a progress mark. */
type Message = StreamEntry | string;

/**
 * Yields each entry of a stream once and in order, and resumes at another node by itself. If you read slowly, the node
 * waits. The stream ends with an error, with `close`, and when you leave a `for await` loop.
 */
export class EventStream<T = unknown> implements AsyncIterableIterator<StreamEntry<T>> {
  readonly #closing = new AbortController();
  readonly #signal: AbortSignal | undefined;
  /** Reads a message only when asked, so the cursor never passes an unread entry. */
  readonly #messages: AsyncGenerator<Message, never>;
  readonly #entries = this.#read();
  #cursor: string;

  private constructor(nodes: Nodes, path: string, access: StreamAccess, { after = "now", signal }: EventStreamOptions) {
    this.#cursor = after;
    this.#signal = signal;
    const request = () => eventStream(`${path}?${new URLSearchParams({ after: this.#cursor })}`);
    this.#messages = subscribe(nodes, { request, decode }, access, this.#closing.signal);
    signal?.addEventListener("abort", this.#abort);
  }

  /** @internal Waits for the first cursor. It replaces `start` or `now`, which would mean another position later. */
  static async open<T>(
    nodes: Nodes,
    path: string,
    access: StreamAccess,
    options: EventStreamOptions,
  ): Promise<EventStream<T>> {
    options.signal?.throwIfAborted();
    const stream = new EventStream<T>(nodes, path, access, options);
    try {
      const { value } = await stream.#messages.next();
      if (typeof value !== "string") throw new ZraftError(0, "the node has not begun the stream with a progress mark");
      stream.#cursor = value;
      return stream;
    } catch (error) {
      stream.close();
      throw error;
    }
  }

  /** The position after the entries that were yielded. It also moves with progress marks while you wait. */
  get cursor(): string {
    return this.#cursor;
  }

  /** Waits for the next entry. */
  next(): Promise<IteratorResult<StreamEntry<T>, undefined>> {
    return this.#entries.next();
  }

  /** Like `close`. A `for await` loop calls this when you leave it. */
  return(): Promise<IteratorResult<StreamEntry<T>, undefined>> {
    this.close();
    return this.#entries.return(undefined);
  }

  /** Stops following the stream. A loop that is waiting for an entry ends without an error. */
  close(): void {
    this.#signal?.removeEventListener("abort", this.#abort);
    this.#closing.abort(CLOSED);
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  readonly #abort = () => this.#closing.abort(this.#signal?.reason);

  async *#read(): AsyncGenerator<StreamEntry<T>, undefined> {
    let lastIndex = -1;
    try {
      for await (const message of this.#messages) {
        if (typeof message === "string") {
          this.#cursor = message;
        } else if (message.index > lastIndex) {
          [this.#cursor, lastIndex] = [message.cursor, message.index];
          yield message as StreamEntry<T>;
        }
      }
    } catch (error) {
      if (error !== CLOSED) throw error;
    } finally {
      this.close();
    }
  }
}

/** Ignores unknown kinds of events, so that later versions can add some. */
function decode(event: ServerEvent): Message | undefined {
  if (event.name === "problem") {
    const problem = problemOf(event);
    throw new Refusal(problem, TRANSIENT.includes(problem.status), 0);
  }
  if (event.name !== "" && event.name !== "progress") return undefined;

  try {
    const { cursor, index, time_ms: timeMs, events, base64 } = JSON.parse(event.data);
    if (typeof cursor !== "string") throw new TypeError("it has no cursor");
    if (event.name === "progress") return cursor;
    if (!Number.isInteger(index) || !Number.isInteger(timeMs) || !Array.isArray(events)) {
      throw new TypeError("it is not an entry");
    }
    return { cursor, index, timeMs, events: base64 ? events.map((each) => bytes.decode(each)) : events };
  } catch (error) {
    throw new ZraftError(0, `the node has sent an event that cannot be read: ${describe(error)}`);
  }
}
