import { ZraftError } from "../error.js";
import type { SessionEvent, SessionOptions, SessionState } from "../session.js";
import { untilAborted, within } from "../time.js";
import { type Backend, type BackendSession, decoded, type Written } from "./backend.js";
import { type Instant, instant, Lease } from "./lease.js";

/** Options for acquiring a lock. If either one stops the wait, the session leaves the lock's queue. */
export interface AcquireOptions {
  /** How long to wait. By default, there is no limit. */
  timeoutMs?: number | undefined;
  /** Aborts the wait. It has no effect on a lock that was acquired. */
  signal?: AbortSignal | undefined;
}

/** A lock that was acquired. Always release it, even after it was lost. */
export interface Lock {
  /** The fencing token, which is higher than that of every earlier grant of this lock. */
  readonly token: number;
  /** Aborted once the lock is released or might be lost, which is before another client can get it. */
  readonly signal: AbortSignal;
  /** Passes the lock on. If the cluster cannot be told, this closes the session instead of failing. */
  release(): Promise<void>;
}

/** A session's fencing token, or why it has none. */
type Place = number | "waiting" | "held" | "none";

/** A session with the bundled backend `lock`, opened by {@link Zraft.locks}. Its locks end with it. */
export class Locks {
  readonly #session: BackendSession<unknown, unknown, unknown>;
  readonly #lease = new Lease();
  /**
   * The callers that hold or want each lock, in order. The backend sees only sessions, and would grant a lock to all of
   * them, so only the first one asks it. The others wait until they are called.
   */
  readonly #turns = new Map<string, (() => void)[]>();

  private constructor(session: BackendSession<unknown, unknown, unknown>) {
    this.#session = session;
  }

  /** @internal */
  static async open(backend: Backend<unknown, unknown, unknown>, options: SessionOptions): Promise<Locks> {
    let locks: Locks | undefined;
    const onEvent = (event: SessionEvent) => {
      if (locks !== undefined) locks.#changed(event);
      options.onEvent?.(event);
    };
    locks = new Locks(await backend.session({ ...options, onEvent }));
    return locks;
  }

  get state(): SessionState {
    return this.#session.state;
  }

  /** Waits for a lock. Sessions get it in the order in which they asked, and so do the callers of one session. */
  async acquire(name: string, options: AcquireOptions = {}): Promise<Lock> {
    return (await this.#acquire("acquire", name, options)) as Lock;
  }

  /** Acquires a lock if it is free. Returns `undefined` if it is not. */
  async tryAcquire(name: string, options: AcquireOptions = {}): Promise<Lock | undefined> {
    if (this.#turns.has(name) && this.state !== "ended") return undefined;
    return this.#acquire("try_acquire", name, options);
  }

  /** Ends the session, which releases its locks. */
  close(): void {
    this.#session.close();
  }

  async #acquire(command: string, name: string, options: AcquireOptions): Promise<Lock | undefined> {
    const { timeoutMs = Number.POSITIVE_INFINITY } = options;
    const { reached, pass } = this.#takeTurn(name);
    // Whether the session might hold the lock or wait for it.
    let isQueued = false;
    const leave = () => {
      // Commands run in order, so the next caller need not wait for the answer.
      const released = isQueued ? this.#release(name) : Promise.resolve();
      pass();
      return released;
    };

    try {
      const token = await within(timeoutMs, options.signal, async (signal) => {
        try {
          await untilAborted(reached, signal);
          signal.throwIfAborted();
          isQueued = true;
          const askedAt = instant();
          const asked = this.#session.write({ [command]: name }, { ephemeral: true });
          asked.catch((error: ZraftError) => {
            isQueued = error.applied === "maybe";
          });
          return await untilAborted(this.#grant(name, asked, askedAt, signal), signal);
        } catch (error) {
          if (!signal.aborted || options.signal?.aborted) throw error;
          throw new ZraftError(0, `the lock '${name}' was not acquired within ${timeoutMs} ms`);
        }
      });
      if (token !== undefined) return this.#hold(name, token, leave);
      pass();
      return undefined;
    } catch (error) {
      void leave();
      throw error;
    }
  }

  #takeTurn(name: string): { reached: Promise<void>; pass: () => void } {
    const turns = this.#turns.get(name) ?? [];
    this.#turns.set(name, turns);
    let wake = () => {};
    const reached = new Promise<void>((resolve) => {
      wake = resolve;
    });
    if (turns.push(wake) === 1 || this.state === "ended") wake();
    const pass = () => {
      turns.splice(turns.indexOf(wake), 1);
      if (turns.length === 0) this.#turns.delete(name);
      turns[0]?.();
    };
    return { reached, pass };
  }

  /** Returns the fencing token once the lease covers it, or `undefined` if another session holds the lock. */
  async #grant(
    name: string,
    asked: Promise<Written<unknown>>,
    askedAt: Instant,
    signal: AbortSignal,
  ): Promise<number | undefined> {
    let sentAt = askedAt;
    let place = placeOf((await asked).reply);
    for (;;) {
      if (place === "held") return undefined;
      if (place === "none") throw new ZraftError(410, "the session has expired: open a new one");
      if (place === "waiting") {
        for await (const answer of this.#session.live(this.#placeQuery(name), { signal })) {
          if (placeOf(answer) !== "waiting") break;
        }
      } else {
        this.#lease.extend(sentAt, this.#session.timeoutMs);
        if (this.#lease.isFresh) return place;
      }

      // The grant might be old, for example if this process was paused.
      signal.throwIfAborted();
      sentAt = instant();
      place = placeOf(await this.#session.query(this.#placeQuery(name)));
    }
  }

  #hold(name: string, token: number, leave: () => Promise<void>): Lock {
    const lease = this.#lease;
    const confirm = async () => placeOf(await this.#session.query(this.#placeQuery(name))) === token;
    const holding = { controller: new AbortController(), confirm };
    lease.add(holding);
    if (this.state !== "open") lease.lose(`the session is ${this.state}`);
    let released: Promise<void> | undefined;
    return {
      token,
      get signal() {
        // Timers are late after the process was busy or paused.
        lease.check();
        return holding.controller.signal;
      },
      release() {
        lease.remove(holding, "it was released");
        released ??= leave();
        return released;
      },
    };
  }

  async #release(name: string): Promise<void> {
    try {
      await this.#session.write({ release: name }, { ephemeral: true });
    } catch (error) {
      // The backend refuses if the session does not have the lock. After any other error, it might keep it forever.
      if (!(error instanceof ZraftError && error.status === 422)) this.close();
    }
  }

  #placeQuery(lock: string): unknown {
    return { place: { lock, session: this.#session.id } };
  }

  #changed(event: SessionEvent): void {
    if (event.type === "suspended") this.#lease.lose("the session is suspended");
    if (event.type !== "ended") return;
    this.#lease.lose(`the session has ended: ${event.reason}`);
    // The callers that wait for their turn now fail.
    for (const wake of [...this.#turns.values()].flat()) wake();
  }
}

function placeOf(answer: unknown): Place {
  return decoded(() => {
    if (answer === "none") return answer;
    const { granted, waiting, held } = answer as { granted?: { token?: unknown }; waiting?: object; held?: object };
    if (typeof granted?.token === "number") return granted.token;
    if (waiting === undefined && held === undefined) throw new TypeError("it is no answer of `lock`");
    return waiting === undefined ? "held" : "waiting";
  }, "maybe");
}
