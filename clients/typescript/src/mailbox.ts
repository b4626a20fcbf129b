import type { ZraftError } from "./error.js";

/** A result of a live query, or an error of its function. */
export type Update = { result: unknown } | { error: ZraftError };

/** Keeps the latest result of a live query until it is read. */
export class Mailbox {
  #unread: Update | undefined;
  #end: { reason: unknown } | undefined;
  #wake: () => void = () => {};

  put(update: Update): void {
    this.#unread = update;
    this.#wake();
  }

  /** Marks the end of the updates. */
  end(reason: unknown): void {
    this.#end ??= { reason };
    this.#wake();
  }

  /** Yields the results, never the same one twice in a row. After the last one, throws the reason passed to `end`. */
  async *read(
    signal: AbortSignal | undefined,
    onError: ((error: ZraftError) => void) | undefined,
  ): AsyncGenerator<unknown, void> {
    const abort = () => this.#wake();
    signal?.addEventListener("abort", abort);
    try {
      for (let last: string | undefined; ;) {
        const update = await this.#next(signal);
        const text = JSON.stringify(update);
        if (text === last) continue;
        last = text;
        if ("result" in update) yield update.result;
        else if (onError !== undefined) onError(update.error);
        else throw update.error;
      }
    } finally {
      signal?.removeEventListener("abort", abort);
    }
  }

  async #next(signal: AbortSignal | undefined): Promise<Update> {
    for (;;) {
      signal?.throwIfAborted();
      const update = this.#unread;
      this.#unread = undefined;
      if (update !== undefined) return update;
      if (this.#end !== undefined) throw this.#end.reason;
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
  }
}
