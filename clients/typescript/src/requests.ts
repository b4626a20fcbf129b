import { type Applied, amended, describe, readProblem, ZraftError } from "./error.js";
import { parsed } from "./json.js";
import type { Node, Nodes } from "./nodes.js";
import { within } from "./time.js";
import { type Token, tokenOf } from "./token.js";

/** The longest time that a node waits for the cluster. */
const MAX_NODE_TIMEOUT_MS = 10_000;

/** What it takes at least until a silent node is given up for another one. */
const MIN_ATTEMPT_MS = 1_000;

/** What may differ at another node, or a moment later. */
const PASSING = [408, 429, 502, 503, 504];

/** Nodes learn of an upgrade one after the other. Until then they refuse calls of functions that it has changed. */
const MAX_CONFLICTS = 3;

export interface Request {
  method: "GET" | "POST";
  path: string;
  body?: string;
  headers?: Record<string, string>;
  /** Only calls have one, and only they write. */
  requestId?: string;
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
export async function headersOf({ headers, requestId }: Request, token: Token | undefined): Promise<Headers> {
  const all = new Headers(headers);
  if (requestId !== undefined) all.set("idempotency-key", requestId);
  const value = await tokenOf(token);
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
  const unknown = new ZraftError(status, `${node.url} answers with status ${status}`, status < 500 ? "no" : "maybe");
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
  const { requestId } = wanted;
  let applied: Applied = "no";
  let refusal: ZraftError | undefined;
  let reason = "";
  let conflicts = 0;
  // A node's refusal describes one attempt, and an earlier one may have been applied.
  const failure = (error: ZraftError) => amended(error, { applied, requestId });
  const first = await nodes.first(timeoutMs, signal);
  if (first === undefined) {
    throw failure(new ZraftError(429, `all nodes have asked for a longer pause than ${timeoutMs} ms`));
  }
  const next = () => nodes.next(end - performance.now(), lacking, signal);
  for (let node: Node | undefined = first; ; node = await next()) {
    const leftMs = Math.ceil(end - performance.now());
    if (node === undefined || leftMs <= 0) {
      const detail = `no node has answered within ${timeoutMs} ms${reason}`;
      throw failure(refusal === undefined ? new ZraftError(0, detail) : amended(refusal, { detail }));
    }
    const attemptMs = nodes.count === 1 ? leftMs : Math.min(leftMs, Math.max(leftMs / 2, MIN_ATTEMPT_MS));
    const nodeTimeoutMs = Math.min(MAX_NODE_TIMEOUT_MS, Math.ceil(attemptMs));
    const headers = await headersOf(wanted, token).catch((error) => {
      throw error instanceof ZraftError ? failure(error) : error;
    });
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
        if (requestId !== undefined) applied = "maybe";
        nodes.failed(node);
        continue;
      }
      refusal = error.problem;
      // With its request ID, a function's error is the answer to earlier attempts too.
      if (refusal.status === 422) applied = "no";
      else if (requestId !== undefined && refusal.applied === "maybe") applied = "maybe";
      if (isOfUpgrade(refusal)) conflicts += 1;
      if (error.isPassing || (isOfUpgrade(refusal) && conflicts < MAX_CONFLICTS))
        nodes.failed(node, error.retryAfterMs);
      else if (refusal.status === 404 && lacking.size < nodes.count - 1) lacking.add(node);
      else throw failure(refusal);
    }
  }
}

/** Whether an upgrade may be the cause of an error. A node that names no types has one status for that and for a reused ID. */
function isOfUpgrade({ status, type }: ZraftError): boolean {
  return status === 409 && (type === undefined || type === "urn:zraft:problem:interface-changed");
}
