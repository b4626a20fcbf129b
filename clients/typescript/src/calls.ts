import type { ZraftError } from "./error.js";

/** Maximum number of calls per session that a node holds before the log has settled them. */
const MAX_UNSETTLED = 256;

/** A call, a query or a live query of a session. */
export interface Pending {
  readonly id: number;
  /** The members of its message as JSON, without `id` and `answered`. */
  readonly members: string;
  readonly bytes: number;
  /** The number of sockets on which it was sent. */
  sends: number;
  /** The number of sockets that broke or timed out while it waited for a response. */
  losses: number;
  /** `index` is the log index of a call. */
  resolve(result: unknown, index?: number): void;
  reject(error: ZraftError): void;
}

/**
 * The calls of a session. The cluster identifies each by its sequence number, and runs each number once.
 *
 * In version 1 of the protocol, a refusal by the node itself can overtake earlier responses, and the number that it
 * consumed might never reach the log. An answered call is therefore resent after a resume, until its number is known to
 * be in the log. It is resent as a placeholder: a call with an empty function name, which consumes the number but
 * cannot run.
 */
export class Calls {
  /** The calls starting with the oldest unanswered one. Answered calls are `undefined`. */
  #window: (Pending | undefined)[] = [];
  /** The number of calls before the window. */
  #answered = 0;
  /** All numbers up to this one are in the log. */
  #settled = 0;
  /** The node that received the latest resume expects the calls after this number. */
  #resumedAfter = 0;
  #ticket: string | undefined;
  #epoch = 0;

  get size(): number {
    return this.#window.length;
  }

  /** Whether a node has opened the session. Before that, a refused call does not consume a number. */
  get isOpen(): boolean {
    return this.#ticket !== undefined;
  }

  /** The unanswered calls, oldest first. */
  get unanswered(): Pending[] {
    return this.#window.filter((call) => call !== undefined);
  }

  opened(ticket: string): void {
    this.#ticket = ticket;
  }

  add(call: Pending): void {
    this.#window.push(call);
  }

  /** Returns the message for an unanswered call. */
  message({ id, members }: Pending): string {
    return `{"id":${id},${members},"answered":${this.#answered}}`;
  }

  /** Records a response. `isSettled` means that it comes from the log. */
  answer(call: Pending, isSettled: boolean): void {
    const number = this.#answered + this.#window.indexOf(call) + 1;
    if (this.isOpen) this.#settled = Math.max(this.#settled, isSettled ? number : number - MAX_UNSETTLED);
    this.remove(call);
  }

  /** Removes a call, so that it is never resent. If it has consumed a number, the number stays consumed. */
  remove(call: Pending): void {
    const at = this.#window.indexOf(call);
    if (this.isOpen && call.sends > 0) this.#window[at] = undefined;
    else this.#window.splice(at, 1);
    while (this.#window.length > 0 && this.#window[0] === undefined) {
      this.#window.shift();
      this.#answered += 1;
    }
  }

  /** Returns the message for the next attempt to resume the session. */
  resumption(hasEpoch: boolean): string {
    this.#epoch += 1;
    this.#resumedAfter = Math.min(this.#settled, this.#answered);
    return JSON.stringify({
      id: 0,
      resume: this.#ticket,
      calls: this.#answered + this.#window.filter((call) => call?.sends !== 0).length,
      answered: this.#resumedAfter,
      epoch: hasEpoch ? this.#epoch : undefined,
    });
  }

  /** Yields what a resumed session must resend, in order: calls, and placeholder messages. */
  *replay(): Generator<Pending | string> {
    for (let number = this.#resumedAfter + 1; number <= this.#answered + this.#window.length; number += 1) {
      const answered = Math.min(this.#answered, number - 1);
      yield this.#window[number - this.#answered - 1] ?? JSON.stringify({ id: 0, call: "", answered });
    }
  }
}
