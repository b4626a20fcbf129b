import { promiseHooks } from "node:v8";

/** Runs code that must not leave asynchronous work behind. Node.js would do that work later, but a node fails the call. */
export function synchronously<T>(run: () => T): T {
  const awaited: Promise<unknown>[] = [];
  const settled = new Set<Promise<unknown>>();
  const { queueMicrotask } = globalThis;
  let hasTask = false;

  const stop = promiseHooks.createHook({
    init: (_, parent) => awaited.push(parent),
    settled: (promise) => settled.add(promise),
  });
  globalThis.queueMicrotask = () => {
    hasTask = true;
  };
  try {
    const result = run();
    if (!hasTask && !awaited.some((promise) => settled.has(promise))) return result;
    throw new TypeError("it has left asynchronous work behind, but calls are synchronous: remove `async` and `await`");
  } finally {
    stop();
    globalThis.queueMicrotask = queueMicrotask;
  }
}
