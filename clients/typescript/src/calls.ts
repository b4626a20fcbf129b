import type { ZraftError } from "./error.js";

/** A node holds at most this many calls of a session that the log has not settled. */
const MAX_UNSETTLED = 256;

/** A call, a query or a live query of a session. */
export interface Pending {
  readonly id: number;
  /** The members of its message as JSON, without `id` and `answered`. */
  readonly members: string;
  readonly bytes: number;
  /** On how many sockets it was sent. */
  sends: number;
  /** How many sockets broke or fell silent while it waited for an answer. */
  losses: number;
  resolve(result: unknown): void;
  reject(error: ZraftError): void;
}

/**
 * The numbering of a session's calls. The cluster knows a call by its position among them, and runs each number once.
 *
 * With version 1 of the protocol, a node's own refusal may overtake earlier answers, and the log may never learn of the number
 * that it has used up. So a call that has an answer is sent again after a resume, until its number is known to be in the log.
 * It is then a placeholder: a call of no function, which takes the number and cannot run.
 */
export class Calls {
  /** The calls from the oldest unanswered one on. `undefined` stands for one that has its answer. */
  #window: (Pending | undefined)[] = [];
  /** How many calls came before the window. */
  #answered = 0;
  /** The numbers up to this one are in the log. */
  #settled = 0;
  /** The node of the latest resume expects the calls after this number. */
  #resumedAfter = 0;
  #ticket: string | undefined;
  #epoch = 0;

  get size(): number {
    return this.#window.length;
  }

  /** Whether a node has opened the session. Until then, a refused call takes no number. */
  get isOpen(): boolean {
    return this.#ticket !== undefined;
  }

  /** The calls without an answer, oldest first. */
  get unanswered(): Pending[] {
    return this.#window.filter((call) => call !== undefined);
  }

  opened(ticket: string): void {
    this.#ticket = ticket;
  }

  add(call: Pending): void {
    this.#window.push(call);
  }

  /** The message of an unanswered call. */
  message({ id, members }: Pending): string {
    return `{"id":${id},${members},"answered":${this.#answered}}`;
  }

  /** Notes a node's answer. `isSettled`: it comes from the log. */
  answer(call: Pending, isSettled: boolean): void {
    const number = this.#answered + this.#window.indexOf(call) + 1;
    if (this.isOpen) this.#settled = Math.max(this.#settled, isSettled ? number : number - MAX_UNSETTLED);
    this.remove(call);
  }

  /** The call is never sent again. It keeps its number if it has taken one. */
  remove(call: Pending): void {
    const at = this.#window.indexOf(call);
    if (this.isOpen && call.sends > 0) this.#window[at] = undefined;
    else this.#window.splice(at, 1);
    while (this.#window.length > 0 && this.#window[0] === undefined) {
      this.#window.shift();
      this.#answered += 1;
    }
  }

  /** The message for another attempt to resume. */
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

  /** What a resumed session sends first, in order: calls, and the messages of placeholders. */
  *replay(): Generator<Pending | string> {
    for (let number = this.#resumedAfter + 1; number <= this.#answered + this.#window.length; number += 1) {
      const answered = Math.min(this.#answered, number - 1);
      yield this.#window[number - this.#answered - 1] ?? JSON.stringify({ id: 0, call: "", answered });
    }
  }
}
