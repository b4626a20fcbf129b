import type { LiveOptions } from "./client.js";
import { isFunctionError } from "./error.js";
import type { ServerEvent } from "./events.js";
import { problemOf, type StreamAccess, subscribe } from "./following.js";
import { Mailbox, type Update } from "./mailbox.js";
import type { Nodes } from "./nodes.js";
import { Refusal, type Request } from "./requests.js";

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
  access: StreamAccess,
  signal: AbortSignal,
): Promise<never> {
  const updates = subscribe(nodes, { request: () => query, decode }, access, signal);
  for (;;) mailbox.put((await updates.next()).value);
}

/** An error of the function is an update, because the function might succeed once the data changes. */
function decode(event: ServerEvent): Update | undefined {
  if (event.name === "") return { result: JSON.parse(event.data) };
  if (event.name !== "problem") return undefined;
  const problem = problemOf(event);
  if (isFunctionError(problem)) return { error: problem };
  throw new Refusal(problem, !FINAL.includes(problem.status), 0);
}
