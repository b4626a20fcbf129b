/** Waits for `ms` milliseconds. Rejects with the signal's reason if it is aborted first. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await within(Number.POSITIVE_INFINITY, signal, (aborted) => {
    return new Promise<void>((resolve, reject) => {
      const timer = setTimeout(resolve, ms);
      aborted.addEventListener("abort", () => {
        clearTimeout(timer);
        reject(aborted.reason);
      });
    });
  });
}

/** Runs `work` with a signal that is aborted after `ms` milliseconds, or when `signal` is. `restart` resets the time. */
export async function within<T>(
  ms: number,
  signal: AbortSignal | undefined,
  work: (signal: AbortSignal, restart: () => void) => Promise<T>,
): Promise<T> {
  signal?.throwIfAborted();
  const controller = new AbortController();
  const abort = () => controller.abort(signal?.reason);
  signal?.addEventListener("abort", abort);
  const late = () =>
    controller.abort(
      new Error(ms > 0 ? `there was no answer within ${Math.ceil(ms)} ms` : "the time was up before it could be sent"),
    );
  let timer = Number.isFinite(ms) ? setTimeout(late, ms) : undefined;
  const restart = () => {
    if (timer === undefined) return;
    clearTimeout(timer);
    timer = setTimeout(late, ms);
  };
  try {
    return await work(controller.signal, restart);
  } finally {
    clearTimeout(timer);
    timer = undefined;
    signal?.removeEventListener("abort", abort);
  }
}

/** Waits for a promise. Rejects with the signal's reason if it is aborted first. */
export function untilAborted<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    signal.addEventListener("abort", () => reject(signal.reason));
    promise.then(resolve, reject);
  });
}
