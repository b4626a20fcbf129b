import { ZraftError } from "../error.js";

/**
 * The part of a session's timeout for which one confirmation counts. The rest covers the time that the node needs to
 * notice that its keepalives do not reach the leader.
 */
const VALID_SHARE = 1 / 2;

/** The number of confirmations that are requested while one is valid. */
const CONFIRMATIONS = 5;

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
  #confirmedAt = Number.NEGATIVE_INFINITY;
  #isConfirming = false;
  #timer: ReturnType<typeof setInterval> | undefined;
  #expiry: ReturnType<typeof setTimeout> | undefined;

  /** Whether enough time is left to hand out a lock. */
  get isFresh(): boolean {
    return this.#leftMs > this.#durationMs / 2;
  }

  get #leftMs(): number {
    return this.#confirmedAt + this.#durationMs - performance.now();
  }

  /** Records that a request sent at `sentAt` has found the session alive. */
  extend(sentAt: number, sessionTimeoutMs: number): void {
    this.#durationMs = sessionTimeoutMs * VALID_SHARE;
    this.#confirmedAt = Math.max(this.#confirmedAt, sentAt);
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

  async #confirm(): Promise<void> {
    const [oldest] = this.#holdings;
    if (oldest === undefined || this.#isConfirming) return;
    const sentAt = performance.now();
    this.#isConfirming = true;
    // After an error, the next attempt might still be in time.
    const isHeld = await oldest.confirm().catch(() => undefined);
    this.#isConfirming = false;
    if (isHeld) this.#confirmedAt = Math.max(this.#confirmedAt, sentAt);
    else if (isHeld === false && this.#holdings.has(oldest)) this.lose("the session has expired");
  }
}
