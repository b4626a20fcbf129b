import type { LiveOptions } from "./client.js";
import { isFunctionError, toError, ZraftError } from "./error.js";
import { EventParser, type ServerEvent } from "./events.js";
import type { Limits } from "./limits.js";
import { Mailbox } from "./mailbox.js";
import type { Node, Nodes } from "./nodes.js";
import { headersOf, Refusal, type Request, send } from "./requests.js";
import type { Token } from "./token.js";

/** How long a node may take to start a stream. The node itself waits up to 10 s for the cluster. */
const MAX_BEGIN_MS = 12_000;

/** The statuses that reconnecting would not fix. */
export const FINAL = [400, 401, 403, 404, 413];

/** Puts the updates of a live query into a mailbox, until it fails or `signal` is aborted. */
export type Source = (mailbox: Mailbox, signal: AbortSignal) => Promise<never>;

/** Yields the results of a live query. The source runs in the background, so a slow consumer gets the latest result. */
export async function* follow(source: Source, options: LiveOptions): AsyncGenerator<unknown, void> {
  options.signal?.throwIfAborted();
  const [mailbox, stopping] = [new Mailbox(), new AbortController()];
  const stop = () => stopping.abort();
  options.signal?.addEventListener("abort", stop);
  source(mailbox, stopping.signal).catch((error) => mailbox.end(error));
  try {
    yield* mailbox.read(options.signal, options.onError);
  } finally {
    options.signal?.removeEventListener("abort", stop);
    stop();
  }
}

/** Reads streams from one node after another. Each starts with the current result, so no change is missed. */
export async function readStreams(
  mailbox: Mailbox,
  nodes: Nodes,
  query: Request,
  { token, limits }: { token: Token | undefined; limits: Limits },
  signal: AbortSignal,
): Promise<never> {
  const lacking = new Set<Node>();
  for (;;) {
    const node = await nodes.next(Number.POSITIVE_INFINITY, lacking, signal);
    if (node === undefined) throw new Error("all nodes lack the cluster");
    const headers = await headersOf(query, token);
    let hasAnswered = false;
    try {
      await read(node, query, headers, limits, signal, ({ name, data }) => {
        if (name === "problem") mailbox.put({ error: parseFunctionError(data, hasAnswered) });
        else if (name === "") mailbox.put({ result: JSON.parse(data) });
        hasAnswered = true;
        nodes.worked(node);
        lacking.clear();
      });
      nodes.failed(node);
    } catch (error) {
      signal.throwIfAborted();
      if (error instanceof RangeError) throw error;
      if (error instanceof SyntaxError) throw new ZraftError(0, `${node.url} has sent an event that is not JSON`);
      if (!(error instanceof Refusal)) nodes.failed(node);
      else if (error.isTransient) nodes.failed(node, error.retryAfterMs);
      else if (error.problem.status === 404 && lacking.size < nodes.count - 1) lacking.add(node);
      else throw error.problem;
    }
  }
}

/**
 * Parses a `problem` event. Returns an error of the function, which might succeed once the data changes. Throws a
 * {@link Refusal} for any other problem.
 */
function parseFunctionError(data: string, hasAnswered: boolean): ZraftError {
  const problem = toError(JSON.parse(data));
  if (isFunctionError(problem)) return problem;
  // The next stream might use a fresh token.
  const hasExpired = problem.status === 401 && hasAnswered;
  throw new Refusal(problem, hasExpired || !FINAL.includes(problem.status), 0);
}

/** Passes the events from one node to `onEvent`, until the stream ends. */
async function read(
  node: Node,
  query: Request,
  headers: Headers,
  limits: Limits,
  signal: AbortSignal,
  onEvent: (event: ServerEvent) => void,
): Promise<void> {
  signal.throwIfAborted();
  const controller = new AbortController();
  const abort = () => controller.abort();
  signal.addEventListener("abort", abort);
  let timer = setTimeout(abort, MAX_BEGIN_MS);
  try {
    const response = await send(node, query, headers, controller.signal);
    const reader = response.body?.getReader();
    const [decoder, parser] = [new TextDecoder(), new EventParser()];
    for (;;) {
      clearTimeout(timer);
      timer = setTimeout(abort, limits.streamSilenceMs);
      const part = await reader?.read();
      if (part === undefined || part.done) return;
      parser.push(decoder.decode(part.value, { stream: true })).forEach(onEvent);
    }
  } finally {
    clearTimeout(timer);
    signal.removeEventListener("abort", abort);
    abort();
  }
}
