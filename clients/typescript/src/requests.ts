import { type Applied, amended, describe, NoSuchStreamError, readProblem, ZraftError } from "./error.js";
import { parsed } from "./json.js";
import type { Node, Nodes } from "./nodes.js";
import { sleep, within } from "./time.js";
import { type Token, tokenOf } from "./token.js";

/** Maximum time that a node waits for the cluster. */
const MAX_NODE_TIMEOUT_MS = 10_000;

/** Minimum time to wait for an unresponsive node before trying another. */
const MIN_ATTEMPT_MS = 1_000;

/** A longer request body might take a while to send. */
const LARGE_BODY_LENGTH = 16 << 10;

/** The number of probes during the time for which a node may be silent. */
const PROBES = 4;

/** The statuses of transient errors, which a retry might fix. */
const TRANSIENT = [408, 429, 502, 503, 504];

/** Maximum attempts that may end in a conflict. Until a node learns of an upgrade, it refuses changed functions. */
const MAX_CONFLICTS = 3;

export interface Request {
  method: "GET" | "POST";
  path: string;
  body?: string | Uint8Array;
  headers?: Record<string, string>;
  /** Set only for calls, which are the only requests that write. */
  requestId?: string;
}

/** Decodes a successful response. */
export type Read<T> = (body: Uint8Array, headers: Headers) => T;

/** An error response from a node. */
export class Refusal extends Error {
  constructor(
    readonly problem: ZraftError,
    /** Whether a retry might succeed, on this node or another. */
    readonly isTransient: boolean,
    readonly retryAfterMs: number,
    /** Whether the function has returned the error. With a request ID, that is the outcome of all attempts. */
    readonly isOutcome = false,
  ) {
    super(problem.detail);
  }
}

/** Builds the headers of a request. Throws if they are invalid, or if the token provider fails. */
export async function headersOf({ headers, requestId }: Request, token: Token | undefined): Promise<Headers> {
  const all = new Headers(headers);
  if (requestId !== undefined) all.set("idempotency-key", requestId);
  const value = await tokenOf(token);
  if (value !== undefined) all.set("authorization", `Bearer ${value}`);
  return all;
}

/** Sends a request to one node and returns the response. Throws a {@link Refusal} for an error status. */
export async function send(
  node: Node,
  { method, path, body }: Request,
  headers: Headers,
  signal: AbortSignal,
): Promise<Response> {
  const response = await fetch(node.url + path, {
    method,
    headers,
    ...(body === undefined ? {} : { body: body as BodyInit }),
    cache: "no-store",
    redirect: "error",
    signal,
  });
  if (response.ok) return response;
  const { status } = response;
  const problem = problemOfNode(status, parsed(await response.text()));
  const unknown = new ZraftError(status, `${node.url} answers with status ${status}`, status < 500 ? "no" : "maybe");
  const retryAfterMs = 1_000 * (Number(response.headers.get("retry-after")) || 0);
  // A 502 from the node itself means that it cannot decode the result, which a retry would not fix.
  const isTransient = TRANSIENT.includes(status) && !(status === 502 && problem !== undefined);
  throw new Refusal(problem ?? unknown, isTransient, retryAfterMs, problem?.status === 422);
}

/** A gateway can send problem documents too. If its status leaves a call in doubt, it must not pass for a node. */
function problemOfNode(status: number, document: unknown): ZraftError | undefined {
  const problem = readProblem(document);
  if (problem === undefined || (status !== 422 && status < 500)) return problem;
  const isOurs = Object.hasOwn(document as object, "applied") || problem.type?.startsWith("urn:zraft:problem:");
  return isOurs ? problem : undefined;
}

/** Retries a request across nodes until `read` has read an answer, or the timeout expires. */
export async function request<T>(
  nodes: Nodes,
  spec: Request,
  read: Read<T>,
  { token, timeoutMs, signal }: { token: Token | undefined; timeoutMs: number; signal: AbortSignal | undefined },
): Promise<T> {
  const end = performance.now() + timeoutMs;
  const lacking = new Set<Node>();
  const { requestId } = spec;
  let applied: Applied = "no";
  let refusal: ZraftError | undefined;
  let reason = "";
  let conflicts = 0;
  // A refusal describes only one attempt. An earlier attempt might have been applied.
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
    const headers = await headersOf(spec, token).catch((error) => {
      throw error instanceof ZraftError ? failure(error) : error;
    });
    headers.set("zraft-timeout-ms", String(nodeTimeoutMs));
    const silenceMs = attemptMs < leftMs ? attemptMs : Number.POSITIVE_INFINITY;
    try {
      const answer = await within(leftMs, signal, (signal) => attempt(node, spec, headers, read, silenceMs, signal));
      nodes.worked(node);
      return answer;
    } catch (error) {
      signal?.throwIfAborted();
      reason = `; the last error: ${describe(error)}`;
      if (!(error instanceof Refusal)) {
        // The connection failed or timed out.
        if (requestId !== undefined) applied = "maybe";
        nodes.failed(node);
        continue;
      }
      refusal = error.problem;
      if (error.isOutcome) applied = "no";
      else if (requestId !== undefined && refusal.applied === "maybe") applied = "maybe";
      if (isUpgradeConflict(refusal)) conflicts += 1;
      if (error.isTransient || (isUpgradeConflict(refusal) && conflicts < MAX_CONFLICTS))
        nodes.failed(node, error.retryAfterMs);
      else if (mayBeElsewhere(refusal) && lacking.size < nodes.count - 1) lacking.add(node);
      else throw failure(refusal);
    }
  }
}

/** Sends a request to one node and reads its answer. Fails after `silenceMs` without progress. */
function attempt<T>(
  node: Node,
  spec: Request,
  headers: Headers,
  read: Read<T>,
  silenceMs: number,
  signal: AbortSignal,
): Promise<T> {
  return within(silenceMs, signal, async (signal, onProgress) => {
    const needsProbes = Number.isFinite(silenceMs) && (spec.body?.length ?? 0) > LARGE_BODY_LENGTH;
    const probing = needsProbes ? new AbortController() : undefined;
    if (probing !== undefined) probe(node, silenceMs / PROBES, onProgress, probing.signal).catch(() => {});
    const response = await send(node, spec, headers, signal).finally(() => probing?.abort());
    onProgress();
    return read(await readBody(response, onProgress), response.headers);
  });
}

/**
 * Probes a node until `signal` is aborted, because `fetch` does not show the progress of an upload. A node that
 * responds will also answer the request, if only to say that its body or the cluster is late.
 */
async function probe(node: Node, pauseMs: number, onResponse: () => void, signal: AbortSignal): Promise<never> {
  for (;;) {
    await sleep(pauseMs, signal);
    node.probe ??= fetch(`${node.url}/livez`, { method: "HEAD", mode: "no-cors", cache: "no-store", signal })
      .then(() => true)
      .catch(() => false)
      .finally(() => {
        node.probe = undefined;
      });
    if (await node.probe) onResponse();
  }
}

/** Reads the body of a response, and reports each part that arrives. */
async function readBody(response: Response, onPart: () => void): Promise<Uint8Array> {
  const reader = response.body?.getReader();
  if (reader === undefined) return new Uint8Array(await response.arrayBuffer());
  const parts: Uint8Array[] = [];
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    parts.push(part.value);
    onPart();
  }
  const body = new Uint8Array(parts.reduce((sum, { length }) => sum + length, 0));
  let at = 0;
  for (const part of parts) {
    body.set(part, at);
    at += part.length;
  }
  return body;
}

/** Whether only this node might lack what a request names. A missing stream is missing at every node. */
export function mayBeElsewhere(problem: ZraftError): boolean {
  return problem.status === 404 && !(problem instanceof NoSuchStreamError);
}

/**
 * Whether an upgrade might have caused an error. Older nodes send no problem type, and use the same status for an
 * upgrade and for a reused request ID.
 */
function isUpgradeConflict({ status, type }: ZraftError): boolean {
  return status === 409 && (type === undefined || type === "urn:zraft:problem:interface-changed");
}
