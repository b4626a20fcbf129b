import { engine } from "#engine";
import { declare } from "./declarations.js";
import type { HeaderList } from "./engine.js";
import { type Content, encodeContent, HEADER_LIST, headersOf, type ReceivedBody, receivedBody } from "./http.js";
import { checkPlainName } from "./names.js";
import { writes } from "./nested.js";
import type { Shape } from "./shape.js";
import { shapeOf, type Type } from "./type.js";

const MIN_TIMEOUT_MS = 1000;
/** An hour. Many providers forget an idempotency key after a day. */
const DEFAULT_TIMEOUT_MS = 3_600_000;
/** Seven days. */
const MAX_TIMEOUT_MS = 604_800_000;

/** @internal Begins the ID of a handler's timer. The ID of the request follows. */
export const REQUEST_PREFIX = "request-";

/** A response in the data of that timer. */
const RESPONSE: Shape = {
  kind: "tuple",
  items: [
    { kind: "integer", bits: 16, isSigned: false, isBigint: false },
    HEADER_LIST,
    { kind: "bytes" },
    { kind: "bool" },
  ],
};

/** @internal */
export type RawResponse = [status: number, headers: HeaderList, body: Uint8Array, truncated: boolean];

export type HttpMethod = "GET" | "HEAD" | "POST" | "PUT" | "PATCH" | "DELETE";

/** A request to an endpoint. The node adds the base URL, the secrets and the header `Idempotency-Key`. */
export type HttpRequest = Content & {
  method: HttpMethod;
  /** What follows the endpoint's URL, such as `/charges?limit=1`. Pass its variable parts through `encodeURIComponent`. */
  path?: string;
  /** Replaces the timeout of its kind. */
  timeoutMs?: number;
};

/** The endpoint's final answer. Its status is never 408, 409, 425, 429 or 5xx, because the node retries after those. */
export interface HttpResponse extends ReceivedBody {
  readonly status: number;
  /** Whether the status is from 200 to 299. */
  readonly ok: boolean;
  /** The names are in lower case. */
  readonly headers: Readonly<Record<string, string>>;
  /** Whether the body was cut off at 256 KiB. */
  readonly truncated: boolean;
}

/** A kind of request. Each request has some state, which only its handler gets. */
export interface RequestKind<State> {
  readonly name: string;
  /**
   * Records a request, and returns its ID. The cluster sends it once the call has committed. This is a write: it is
   * rolled back with its call, and fails in a query or a migration.
   */
  send(request: HttpRequest, state: State): number;
}

export interface RequestOptions<State> {
  /** The name of an endpoint in the configuration of the nodes. */
  endpoint: string;
  state: Type<State>;
  /** For how long the node retries, from a second to 7 days. The default is an hour. */
  timeoutMs?: number;
}

/**
 * Declares a kind of request. The cluster calls `handler` once for each request: with the response, or at the deadline
 * with `"unknown"`, which means that the endpoint may or may not have acted. A handler that throws is retried like that
 * of a timer, with the same response. Timers, requests and webhooks share one set of names.
 */
export function request<State>(
  name: string,
  options: RequestOptions<State>,
  handler: NoInfer<(state: State, response: HttpResponse | "unknown", id: number) => void>,
): RequestKind<State> {
  const label = `the request "${name}"`;
  const { endpoint, state, timeoutMs = DEFAULT_TIMEOUT_MS, ...others } = options;
  const [unknown] = Object.keys(others);
  if (unknown) throw new TypeError(`${label} has no option ${unknown}: it has endpoint, state and timeoutMs`);
  checkPlainName("an endpoint", endpoint);
  checkTimeout(timeoutMs, label);
  if (typeof handler !== "function") throw new TypeError(`${label} needs a handler as its third argument`);

  const stateShape = shapeOf(state, `the state of ${label}`);
  const stateCodec = engine.codec(stateShape, `the state of ${label}`);
  const outcome: Shape = { kind: "option", inner: RESPONSE };
  const shape: Shape = { kind: "tuple", items: [stateShape, outcome] };
  const codec = engine.codec(shape, `the outcome of ${label}`);
  const decode = (bytes: Uint8Array) => engine.decodeRow(codec, bytes, 0) as [State, RawResponse | null];
  const run = (id: string, bytes: Uint8Array) => {
    const [value, response] = decode(bytes);
    return handler(value, response ? responseOf(response) : "unknown", Number(id.slice(REQUEST_PREFIX.length)));
  };
  const source = { endpoint, state: stateShape, stateCodec, outcome };
  declare(label).timers.push({ name, shape, codec, decode, run, request: source });

  return {
    name,
    send(given, value) {
      const { method, path = "", timeoutMs: ownTimeoutMs = timeoutMs, headers, body, json, form, ...others } = given;
      const [unknown] = Object.keys(others);
      if (unknown) {
        throw new TypeError(`${label} has no ${unknown}: it has method, path, headers, body, json, form and timeoutMs`);
      }
      if (typeof method !== "string" || typeof path !== "string") {
        throw new TypeError(`the method and the path of ${label} must be strings, such as "POST" and "/charges"`);
      }
      checkTimeout(ownTimeoutMs, label);

      const raw = { method, path, ...encodeContent(given), timeoutMs: ownTimeoutMs };
      const id = engine.send(name, raw, engine.encodeRow(stateCodec, value, undefined));
      writes.count++;
      return id;
    },
  };
}

function checkTimeout(ms: number, label: string): void {
  if (Number.isInteger(ms) && ms >= MIN_TIMEOUT_MS && ms <= MAX_TIMEOUT_MS) return;
  throw new RangeError(`the timeout of ${label} must be whole milliseconds, from a second to 7 days`);
}

function responseOf([status, headers, body, truncated]: RawResponse): HttpResponse {
  return { status, ok: status >= 200 && status < 300, headers: headersOf(headers), truncated, ...receivedBody(body) };
}
