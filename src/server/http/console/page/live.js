// @ts-check
/** Polls the node for changes while the page is visible, and recovers from a lost connection. */

/** @typedef {import("./data.js").Changes} Changes */

const INTERVAL_MS = 2_000;
/** The delay after a response is at least this multiple of its latency, so slow links and large systems poll less. */
const REST_FACTOR = 2;
const MAX_INTERVAL_MS = 6_000;
const POLL_TIMEOUT_MS = 10_000;
/** Longer than the node waits for a deletion, which is the slowest order. */
const ORDER_TIMEOUT_MS = 45_000;
/** After a failure, the page retries in half a second, and then doubles the delay up to this many times. */
const MAX_DOUBLINGS = 4;

/** The node responded with an error. */
export class Refusal extends Error {}

/**
 * Throws unless the whole response arrives in time. The connection can end, or the timeout expire, after its status.
 * @param {string} path
 * @param {number} timeoutMs
 * @param {RequestInit} [options]
 * @returns {Promise<any>}
 */
async function request(path, timeoutMs, options) {
  const response = await fetch(path, { cache: "no-store", signal: AbortSignal.timeout(timeoutMs), ...options });
  if (response.ok) return response.json();

  const problem = await response.json().catch(() => null);
  throw new Refusal(problem?.detail ?? `the node answered ${response.status} ${response.statusText}`);
}

/**
 * Sends an order that needs an administrator. The node refuses it from pages of other origins.
 * @param {string} action
 * @param {object} order
 */
export async function post(action, order) {
  const options = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(order) };
  try {
    return await request(`console/${action}`, ORDER_TIMEOUT_MS, options);
  } catch (cause) {
    if (cause instanceof Refusal) throw cause;
    throw new Error("the node has not answered, so the outcome is unknown", { cause });
  }
}

/**
 * Starts polling. Calls `onChanges` with each response, and `onFailure` when a request fails.
 * @param {(changes: Changes) => void} onChanges
 * @param {(error: Error) => void} onFailure
 * @returns {() => void} a function that polls immediately
 */
export function follow(onChanges, onFailure) {
  let version = 0;
  let failures = 0;
  let isPolling = false;
  let pollsAgain = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;

  async function poll() {
    clearTimeout(timer);
    // Polling resumes as soon as the page becomes visible again.
    if (document.hidden) return;
    if (isPolling) {
      pollsAgain = true;
      return;
    }
    isPolling = true;
    const began = performance.now();
    /** @type {Changes | Error} */
    const answer = await request(`console/data?since=${version}`, POLL_TIMEOUT_MS).catch((error) => error);
    const took = performance.now() - began;
    const hasFailed = answer instanceof Error;
    const delay = hasFailed ? 500 * 2 ** Math.min(failures, MAX_DOUBLINGS) : Math.max(INTERVAL_MS, REST_FACTOR * took);
    timer = setTimeout(poll, pollsAgain ? 0 : Math.min(delay, MAX_INTERVAL_MS));
    isPolling = false;
    pollsAgain = false;
    if (hasFailed) {
      failures += 1;
      onFailure(answer);
    } else {
      failures = 0;
      ({ version } = answer);
      onChanges(answer);
    }
  }

  document.addEventListener("visibilitychange", () => void poll());
  addEventListener("online", () => void poll());
  void poll();
  return () => void poll();
}
