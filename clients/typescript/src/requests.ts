import { type Applied, isOfFunction, readProblem, ZraftError } from "./error.js";
import type { Node, Nodes } from "./nodes.js";
import { within } from "./time.js";

/** The longest time that a node waits for the cluster. */
const MAX_NODE_TIMEOUT_MS = 10_000;

/** What it takes at least until a silent node is given up for another one. */
const MIN_ATTEMPT_MS = 1_000;

/** What may differ at another node, or a moment later. */
const PASSING = [408, 429, 502, 503, 504];

/** A token, or what returns one that is still valid. */
export type Token = string | (() => string | Promise<string>);

export interface Request {
  method: "GET" | "POST";
  path: string;
  body?: string;
  headers?: Record<string, string>;
  /** Whether it may change something. Then it has a request ID, so that it can be repeated. */
  mayWrite?: boolean;
}

/** How a node has refused a request. */
export class Refusal extends Error {
  constructor(
    readonly problem: ZraftError,
    /** Whether another node, or this one later, may answer. */
    readonly isPassing: boolean,
    readonly retryAfterMs: number,
  ) {
    super(problem.detail);
  }
}

/** A request's headers. Fails if they cannot be sent, or if there is no token. */
export async function headersOf({ headers }: Request, token: Token | undefined): Promise<Headers> {
  const all = new Headers(headers);
  const value = typeof token === "function" ? await token() : token;
  if (value !== undefined) all.set("authorization", `Bearer ${value}`);
  return all;
}

/** Sends a request to one node, and returns the response if it is not a refusal. */
export async function ask(
  node: Node,
  { method, path, body }: Request,
  headers: Headers,
  signal: AbortSignal,
): Promise<Response> {
  const response = await fetch(node.url + path, {
    method,
    headers,
    ...(body === undefined ? {} : { body }),
    cache: "no-store",
    redirect: "error",
    signal,
  });
  if (response.ok) return response;
  const text = await response.text();
  const problem = readProblem(parsed(text));
  const { status } = response;
  const unknown = new ZraftError(status, `${node.url} answers with status ${status}`, "maybe");
  const retryAfterMs = 1_000 * (Number(response.headers.get("retry-after")) || 0);
  // A node's own 502 is for an answer that cannot be read, which repeating does not change.
  const isPassing = PASSING.includes(status) && !(status === 502 && problem !== undefined);
  throw new Refusal(problem ?? unknown, isPassing, retryAfterMs);
}

/** Sends a request to one node after the other, until one of them has the answer or the time is over. */
export async function request(
  nodes: Nodes,
  wanted: Request,
  { token, timeoutMs, signal }: { token: Token | undefined; timeoutMs: number; signal: AbortSignal | undefined },
): Promise<unknown> {
  const end = performance.now() + timeoutMs;
  const lacking = new Set<Node>();
  let applied: Applied = "no";
  let status = 0;
  let reason = "";
  const first = await nodes.first(timeoutMs, signal);
  if (first === undefined) throw new ZraftError(429, `all nodes have asked for a longer pause than ${timeoutMs} ms`);
  const next = () => nodes.next(end - performance.now(), lacking, signal);
  for (let node: Node | undefined = first; ; node = await next()) {
    const leftMs = Math.ceil(end - performance.now());
    if (node === undefined || leftMs <= 0) {
      throw new ZraftError(status, `no node has answered within ${timeoutMs} ms${reason}`, applied);
    }
    const attemptMs = nodes.count === 1 ? leftMs : Math.min(leftMs, Math.max(leftMs / 2, MIN_ATTEMPT_MS));
    const nodeTimeoutMs = Math.min(MAX_NODE_TIMEOUT_MS, Math.ceil(attemptMs));
    const headers = await headersOf(wanted, token);
    headers.set("zraft-timeout-ms", String(nodeTimeoutMs));
    try {
      const text = await within(attemptMs, signal, async (signal) => {
        const response = await ask(node, wanted, headers, signal);
        return response.text();
      });
      nodes.worked(node);
      return JSON.parse(text);
    } catch (error) {
      signal?.throwIfAborted();
      reason = `; the last error: ${describe(error)}`;
      if (!(error instanceof Refusal)) {
        // The connection has failed, or the node was silent.
        if (wanted.mayWrite) applied = "maybe";
        nodes.failed(node);
        continue;
      }
      const { problem } = error;
      if (wanted.mayWrite && problem.applied === "maybe") applied = "maybe";
      if (error.isPassing) {
        status = problem.status;
        nodes.failed(node, error.retryAfterMs);
      } else if (problem.status === 404 && lacking.size < nodes.count - 1) {
        lacking.add(node);
      } else {
        // With its request ID, a function's error is the answer to earlier attempts too.
        const isKnown = isOfFunction(problem) || applied === problem.applied;
        throw isKnown ? problem : new ZraftError(problem.status, problem.detail, applied, problem.error);
      }
    }
  }
}

function parsed(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** What an error says. `fetch` keeps the reason apart. */
function describe(error: unknown): string {
  const { message, cause } = error as Error;
  return cause instanceof Error ? `${message}: ${cause.message}` : message;
}
