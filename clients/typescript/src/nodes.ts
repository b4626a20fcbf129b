import { sleep } from "./time.js";

const FIRST_BACKOFF_MS = 50;
const MAX_BACKOFF_MS = 2_000;

/** A node of the cluster. */
export interface Node {
  readonly url: string;
  /** How often it has failed in a row. */
  failures: number;
  /** Nothing is repeated there until then. */
  notBefore: number;
  /** It has asked to be left alone until then. */
  busyUntil: number;
}

/** Chooses which node is asked: the one that has answered last, until it fails. */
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
   * The node for a first attempt, which waits only if all nodes have asked for that: the pauses after the failures of others may
   * be longer than the time of this one. Returns none if the wait would be longer than `maxWaitMs`.
   */
  first(maxWaitMs: number, signal?: AbortSignal): Promise<Node | undefined> {
    const now = performance.now();
    const waitMs = (node: Node) => Math.max(0, node.busyUntil - now);
    const best = this.#inOrder(now).sort((a, b) => waitMs(a) - waitMs(b))[0];
    return afterPause(best, waitMs, maxWaitMs, signal);
  }

  /**
   * Waits until a node may be asked again, and returns it. Returns none if that would last longer than `maxWaitMs`.
   * `except` has those that lack the cluster, and never all nodes.
   */
  next(maxWaitMs: number, except: ReadonlySet<Node>, signal?: AbortSignal): Promise<Node | undefined> {
    const now = performance.now();
    const best = this.#inOrder(now).find((node) => !except.has(node));
    return afterPause(best, (node) => node.notBefore - now, maxWaitMs, signal);
  }

  /**
   * The next node in turn after `last`, or the best one to begin with. Those that have asked for a pause come last. `except`
   * never has all nodes.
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

  /** The node is left alone for longer each time, and for as long as it has asked for. */
  failed(node: Node, retryAfterMs = 0): void {
    const now = performance.now();
    node.busyUntil = Math.max(node.busyUntil, now + retryAfterMs);
    node.notBefore = Math.max(node.busyUntil, now + backoffMs(FIRST_BACKOFF_MS, node.failures));
    node.failures += 1;
  }

  /** The nodes by the end of their pauses, and in turn from the one that has answered last. */
  #inOrder(now: number): Node[] {
    return this.#from(this.#current).sort((a, b) => Math.max(now, a.notBefore) - Math.max(now, b.notBefore));
  }

  #from(index: number): Node[] {
    return [...this.#nodes.slice(index), ...this.#nodes.slice(0, index)];
  }
}

/** A pause that doubles with each earlier failure. It is random, so that many clients do not come back at once. */
export function backoffMs(firstMs: number, earlierFailures: number): number {
  return (Math.min(MAX_BACKOFF_MS, firstMs * 2 ** earlierFailures) * (1 + Math.random())) / 2;
}

/** Returns the node after its pause, or none at once if that is too long. */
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
