import { sleep } from "./time.js";

const FIRST_BACKOFF_MS = 50;
const MAX_BACKOFF_MS = 2_000;

/** A node of the cluster. */
export interface Node {
  readonly url: string;
  /** The number of consecutive failures. */
  failures: number;
  /** The end of its backoff. No retry is sent to it earlier. */
  notBefore: number;
  /** The end of the delay that it requested with `Retry-After`. */
  busyUntil: number;
  /** The probe in flight, which all requests share. It resolves to whether the node has responded. */
  probe?: Promise<boolean> | undefined;
}

/** Selects the node for each attempt. It sticks to the node that last responded, until that node fails. */
export class Nodes {
  readonly #nodes: readonly Node[];
  #current = 0;

  constructor(urls: readonly string[]) {
    if (urls.length === 0) throw new TypeError("name at least one node, such as http://127.0.0.1:7400");
    this.#nodes = urls.map((url) => {
      const { protocol, href } = new URL(url);
      if (!protocol.startsWith("http")) throw new TypeError(`'${url}' does not begin with http:// or https://`);
      return { url: href.replace(/\/+$/, ""), failures: 0, notBefore: 0, busyUntil: 0 };
    });
  }

  get count(): number {
    return this.#nodes.length;
  }

  /**
   * Returns the node for a first attempt. It waits only if all nodes have requested a delay, and ignores the backoff
   * from other requests, which could exceed this request's timeout. Returns `undefined` if the wait would exceed
   * `maxWaitMs`.
   */
  first(maxWaitMs: number, signal?: AbortSignal): Promise<Node | undefined> {
    const now = performance.now();
    const waitMs = (node: Node) => Math.max(0, node.busyUntil - now);
    const best = this.#inOrder(now).sort((a, b) => waitMs(a) - waitMs(b))[0];
    return afterPause(best, waitMs, maxWaitMs, signal);
  }

  /**
   * Waits until a node's backoff ends, and returns that node. Returns `undefined` if the wait would exceed `maxWaitMs`.
   * `except` holds the nodes that lack the cluster, and must not hold all nodes.
   */
  next(maxWaitMs: number, except: ReadonlySet<Node>, signal?: AbortSignal): Promise<Node | undefined> {
    const now = performance.now();
    const best = this.#inOrder(now).find((node) => !except.has(node));
    return afterPause(best, (node) => node.notBefore - now, maxWaitMs, signal);
  }

  /**
   * Returns the next node after `last` in round-robin order, or the best node to start with. Nodes that have requested
   * a delay come last. `except` must not hold all nodes.
   */
  after(last: Node | undefined, except: ReadonlySet<Node>): Node {
    const now = performance.now();
    const inTurn = last === undefined ? this.#inOrder(now) : this.#from(this.#nodes.indexOf(last) + 1);
    const freeAt = (node: Node) => Math.max(now, node.busyUntil);
    return inTurn.filter((node) => !except.has(node)).reduce((a, b) => (freeAt(b) < freeAt(a) ? b : a));
  }

  worked(node: Node): void {
    node.failures = 0;
    node.notBefore = 0;
    node.busyUntil = 0;
    this.#current = this.#nodes.indexOf(node);
  }

  /** Records a failure. The node's backoff grows, and lasts at least `retryAfterMs`. */
  failed(node: Node, retryAfterMs = 0): void {
    const now = performance.now();
    node.busyUntil = Math.max(node.busyUntil, now + retryAfterMs);
    node.notBefore = Math.max(node.busyUntil, now + backoffMs(FIRST_BACKOFF_MS, node.failures));
    node.failures += 1;
  }

  /** Returns the nodes ordered by the end of their backoff, and then in turn from the one that last responded. */
  #inOrder(now: number): Node[] {
    return this.#from(this.#current).sort((a, b) => Math.max(now, a.notBefore) - Math.max(now, b.notBefore));
  }

  #from(index: number): Node[] {
    return [...this.#nodes.slice(index), ...this.#nodes.slice(0, index)];
  }
}

/** Returns an exponential backoff, with jitter so that clients do not all retry together. */
export function backoffMs(firstMs: number, earlierFailures: number): number {
  return (Math.min(MAX_BACKOFF_MS, firstMs * 2 ** earlierFailures) * (1 + Math.random())) / 2;
}

/** Returns the node after its delay, or `undefined` immediately if the delay is too long. */
async function afterPause(
  node: Node | undefined,
  pauseMs: (node: Node) => number,
  maxWaitMs: number,
  signal: AbortSignal | undefined,
): Promise<Node | undefined> {
  if (node === undefined || pauseMs(node) > maxWaitMs) return undefined;
  if (pauseMs(node) > 0) await sleep(pauseMs(node), signal);
  return node;
}
