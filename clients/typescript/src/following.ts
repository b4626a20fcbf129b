import { toError, ZraftError } from "./error.js";
import { EventParser, type ServerEvent } from "./events.js";
import type { Limits } from "./limits.js";
import type { Node, Nodes } from "./nodes.js";
import { headersOf, mayBeElsewhere, Refusal, type Request, send } from "./requests.js";
import { untilAborted, within } from "./time.js";
import type { Token } from "./token.js";

/** How long a node may take to start a stream. The node itself waits up to 10 s for the cluster. */
const MAX_BEGIN_MS = 12_000;

/** The settings for event streams. */
export interface StreamAccess {
  token: Token | undefined;
  limits: Limits;
}

/** What to follow over server-sent events: a live query, or a stream of events. */
export interface Subscription<T> {
  /** Returns the request for the next connection. */
  request(): Request;
  /** Returns the message in an event, or `undefined` to skip it. Throws a {@link Refusal} to end the connection. */
  decode(event: ServerEvent): T | undefined;
}

/** Returns the request for an event stream. */
export function eventStream(path: string): Request {
  return { method: "GET", path, headers: { accept: "text/event-stream" } };
}

/** Parses the data of a `problem` event. */
export function problemOf({ data }: ServerEvent): ZraftError {
  return toError(JSON.parse(data));
}

/** Yields the messages from one node after another, until one refuses for good. It reads only as fast as its caller. */
export async function* subscribe<T>(
  nodes: Nodes,
  subscription: Subscription<T>,
  { token, limits }: StreamAccess,
  signal: AbortSignal,
): AsyncGenerator<T, never> {
  const lacking = new Set<Node>();
  for (;;) {
    const node = await nodes.next(Number.POSITIVE_INFINITY, lacking, signal);
    if (node === undefined) throw new Error("all nodes lack the cluster");
    const request = subscription.request();
    const headers = await within(Number.POSITIVE_INFINITY, signal, (signal) =>
      untilAborted(headersOf(request, token), signal),
    );

    let hasAnswered = false;
    try {
      for await (const event of read(node, request, headers, limits, signal)) {
        const message = subscription.decode(event);
        hasAnswered = true;
        nodes.worked(node);
        lacking.clear();
        if (message !== undefined) yield message;
      }
      nodes.failed(node);
    } catch (error) {
      signal.throwIfAborted();
      if (error instanceof RangeError || error instanceof ZraftError) throw error;
      if (error instanceof SyntaxError) throw new ZraftError(0, `${node.url} has sent an event that is not JSON`);
      if (!(error instanceof Refusal)) nodes.failed(node);
      else if (error.isTransient) nodes.failed(node, error.retryAfterMs);
      // The token has expired, and the next connection might use a fresh one.
      else if (error.problem.status === 401 && hasAnswered) nodes.failed(node);
      else if (mayBeElsewhere(error.problem) && lacking.size < nodes.count - 1) lacking.add(node);
      else throw error.problem;
    }
  }
}

/**
 * Yields the events from one node, until the stream ends. The limit for silence also applies while the caller holds an
 * event, because a runtime might buffer whatever arrives meanwhile.
 */
async function* read(
  node: Node,
  request: Request,
  headers: Headers,
  limits: Limits,
  signal: AbortSignal,
): AsyncGenerator<ServerEvent, void> {
  signal.throwIfAborted();
  const controller = new AbortController();
  let timer: ReturnType<typeof setTimeout> | undefined;
  const abort = () => {
    clearTimeout(timer);
    controller.abort();
  };
  const allow = (ms: number) => {
    signal.throwIfAborted();
    clearTimeout(timer);
    timer = setTimeout(abort, ms);
  };
  signal.addEventListener("abort", abort);

  try {
    allow(MAX_BEGIN_MS);
    const response = await send(node, request, headers, controller.signal);
    const reader = response.body?.getReader();
    const [decoder, parser] = [new TextDecoder(), new EventParser()];
    for (;;) {
      controller.signal.throwIfAborted();
      allow(limits.streamSilenceMs);
      const part = await reader?.read();
      if (part === undefined || part.done) return;
      for (const event of parser.push(decoder.decode(part.value, { stream: true }))) {
        allow(limits.streamSilenceMs);
        yield event;
      }
    }
  } finally {
    signal.removeEventListener("abort", abort);
    abort();
  }
}
