import { ZraftError } from "../error.js";

/**
 * The part of a session's timeout for which one confirmation counts. The rest covers the time that the node needs to
 * notice that its keepalives do not reach the leader.
 */
const VALID_SHARE = 1 / 2;

/** The number of confirmations that are requested while one is valid. */
const CONFIRMATIONS = 5;

/** A point in time on two clocks. The monotonic one can stop while the machine sleeps, and the other can be set back. */
export interface Instant {
  readonly monotonicMs: number;
  readonly unixMs: number;
}

/** Returns the current time. */
export function instant(): Instant {
  return { monotonicMs: performance.now(), unixMs: Date.now() };
}

/** A lock that the program believes it holds. */
export interface Holding {
  /** Aborted when the lock is lost or released. */
  readonly controller: AbortController;
  /** Asks the cluster whether the session still holds the lock. */
  confirm(): Promise<boolean>;
}

/**
 * The time for which a session is known to be alive. An open socket does not prove that, so the lease queries one of
 * the session's locks regularly. It counts from when a request was sent, because the answer might have been delayed.
 */
export class Lease {
  readonly #holdings = new Set<Holding>();
  #durationMs = 0;
  #confirmedAt: Instant = { monotonicMs: Number.NEGATIVE_INFINITY, unixMs: Number.NEGATIVE_INFINITY };
  #isConfirming = false;
  #timer: ReturnType<typeof setInterval> | undefined;
  #expiry: ReturnType<typeof setTimeout> | undefined;

  /** Whether enough time is left to hand out a lock. */
  get isFresh(): boolean {
    return this.#leftMs > this.#durationMs / 2;
  }

  get #leftMs(): number {
    const { monotonicMs, unixMs } = this.#confirmedAt;
    return this.#durationMs - Math.max(performance.now() - monotonicMs, Date.now() - unixMs);
  }

  /** Records that a request sent at `sentAt` has found the session alive. */
  extend(sentAt: Instant, sessionTimeoutMs: number): void {
    this.#durationMs = sessionTimeoutMs * VALID_SHARE;
    this.#confirmed(sentAt);
  }

  add(holding: Holding): void {
    this.#holdings.add(holding);
    this.#timer ??= setInterval(() => this.#confirm(), this.#durationMs / CONFIRMATIONS);
    this.check();
  }

  remove(holding: Holding, reason: string): void {
    this.#holdings.delete(holding);
    if (this.#holdings.size === 0) {
      clearInterval(this.#timer);
      clearTimeout(this.#expiry);
      this.#timer = undefined;
    }
    holding.controller.abort(new ZraftError(0, `the lock is no longer held: ${reason}`));
  }

  /** Reports the loss of all locks. */
  lose(reason: string): void {
    for (const holding of [...this.#holdings]) this.remove(holding, reason);
  }

  /** Reports the loss if the lease has expired. Otherwise checks again when it will have. */
  check(): void {
    clearTimeout(this.#expiry);
    if (this.#leftMs <= 0) this.lose("the cluster has not confirmed it in time");
    else if (this.#holdings.size > 0) this.#expiry = setTimeout(() => this.check(), this.#leftMs);
  }

  #confirmed(sentAt: Instant): void {
    if (sentAt.monotonicMs >= this.#confirmedAt.monotonicMs) this.#confirmedAt = sentAt;
  }

  async #confirm(): Promise<void> {
    // The timer for the expiry does not count the time that the machine has slept.
    this.check();
    const [oldest] = this.#holdings;
    if (oldest === undefined || this.#isConfirming) return;
    const sentAt = instant();
    this.#isConfirming = true;
    // After an error, the next attempt might still be in time.
    const isHeld = await oldest.confirm().catch(() => undefined);
    this.#isConfirming = false;
    if (isHeld) this.#confirmed(sentAt);
    else if (isHeld === false && this.#holdings.has(oldest)) this.lose("the session has expired");
  }
}
