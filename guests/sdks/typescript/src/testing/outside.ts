/**
 * The outside in a test: it sees the pending requests, and turns responses and webhooks into timers as a node does.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { declarations } from "../declarations.js";
import type { HeaderList } from "../engine.js";
import { type Content, encodeContent, headersOf, type ReceivedBody, receivedBody } from "../http.js";
import { type HttpMethod, type RawResponse, REQUEST_PREFIX } from "../request.js";
import type { TimerKind } from "../timer.js";
import { codecs } from "./codecs.js";
import { checkSize, Refusal } from "./refusal.js";
import { MAX_HEADER_BYTES } from "./request-rules.js";
import { requestKey, type State, type StoredRequest } from "./state.js";

const MAX_RESPONSE_BYTES = 256 << 10;
const MAX_WEBHOOK_BYTES = 512 << 10;

/** For how long the ID of a delivery is remembered. */
const DELIVERY_RETENTION_MS = 7 * 24 * 3_600_000;

/** Besides these statuses, a node retries after all from 500 on. */
const RETRIED_STATUSES = [408, 409, 425, 429];
const BODILESS_STATUSES = [204, 304];

/** A request that has no outcome yet, without what the node adds. */
export interface PendingRequest<State = unknown> extends ReceivedBody {
  readonly id: number;
  /** The name of its kind. */
  readonly kind: string;
  readonly endpoint: string;
  readonly method: HttpMethod;
  readonly path: string;
  /** The names are in lower case. */
  readonly headers: Readonly<Record<string, string>>;
  readonly state: State;
  /** When its outcome becomes unknown, in milliseconds since the Unix epoch. */
  readonly deadline: number;
}

/** What an endpoint answers. The default status is 200. */
export type TestResponse = Content & { status?: number };

/** What a provider posts, with its ID of the delivery. */
export type TestDelivery = Content & { id: string };

/** @internal */
export class Outside {
  readonly #state: State;
  /** When each kind has accepted each delivery. */
  readonly #delivered = new Map<string, number>();

  constructor(state: State) {
    this.#state = state;
  }

  /** The pending requests, oldest first. */
  requests(kind: string | undefined): PendingRequest[] {
    const requests = this.#stored().filter((it) => kind === undefined || it.kind.name === kind);
    return requests.map(({ id, kind, state, deadlineMs, request }) => ({
      id,
      kind: kind.name,
      endpoint: kind.request.endpoint,
      method: request.method as HttpMethod,
      path: request.path,
      headers: headersOf(inLowerCase(request.headers)),
      state: codecs.decodeRow(kind.request.stateCodec, state, 0),
      deadline: deadlineMs,
      ...receivedBody(request.body.slice()),
    }));
  }

  /** Returns the name of the handler's timer, or nothing if the request stays pending. */
  respond({ endpoint, id }: PendingRequest, response: TestResponse, nowMs: number): string | undefined {
    const { status = 200 } = response;
    const stored = this.#state.requests.get(requestKey(endpoint, id));
    if (stored === undefined) throw new RangeError(`the request ${id} is not pending`);
    if (!Number.isInteger(status) || status < 200 || status > 599) throw new RangeError("a status is from 200 to 599");
    if (status >= 500 || RETRIED_STATUSES.includes(status)) return undefined;

    const content = encodeContent(response);
    const hasBody = stored.request.method !== "HEAD" && !BODILESS_STATUSES.includes(status);
    const body = hasBody ? content.body : new Uint8Array();
    const kept = body.subarray(0, MAX_RESPONSE_BYTES);
    return this.#end(stored, [status, keptHeaders(content.headers), kept, kept.length < body.length], nowMs);
  }

  /** Ends the requests that have reached their deadline, with an unknown outcome. */
  expire(nowMs: number): void {
    for (const stored of this.#stored()) if (stored.deadlineMs <= nowMs) this.#end(stored, null, nowMs);
  }

  /** Returns the name of the handler's timer, or nothing for a duplicate. */
  deliver(name: string, delivery: TestDelivery, nowMs: number, index: number): string | undefined {
    const kind = declarations.timers.find((it) => it.name === name);
    if (!kind?.webhook) throw new Refusal("undeclared", `the service has no webhook "${name}"`);
    if (typeof delivery.id !== "string" || delivery.id === "") throw new TypeError("a delivery needs an ID");
    const { headers, body } = encodeContent(delivery);
    checkSize("the body of a webhook", body.length, MAX_WEBHOOK_BYTES);

    const key = `${name}/${delivery.id}`;
    const acceptedMs = this.#delivered.get(key);
    if (acceptedMs !== undefined && nowMs < acceptedMs + DELIVERY_RETENTION_MS) return undefined;
    this.#delivered.set(key, nowMs);

    const declared = inLowerCase(headers).filter(([header]) => kind.webhook?.headers.includes(header));
    return this.#state.transaction(() =>
      this.#setTimer(kind, `webhook-${index}`, [delivery.id, declared, body], nowMs),
    );
  }

  #stored(): StoredRequest[] {
    return Array.from(this.#state.requests.entries(), ([, stored]) => stored).sort((one, other) => one.id - other.id);
  }

  #end({ id, kind, state }: StoredRequest, response: RawResponse | null, nowMs: number): string {
    const { endpoint, stateCodec } = kind.request;
    return this.#state.transaction(() => {
      this.#state.requests.set(requestKey(endpoint, id), undefined);
      return this.#setTimer(kind, `${REQUEST_PREFIX}${id}`, [codecs.decodeRow(stateCodec, state, 0), response], nowMs);
    });
  }

  #setTimer(kind: TimerKind, id: string, data: unknown, atMs: number): string {
    const name = `${kind.name}/${id}`;
    this.#state.timers.set(name, { atMs, data: codecs.encodeRow(kind.codec, data, undefined), failures: 0 });
    return name;
  }
}

/** The headers of a response that a node passes on. It skips one that does not fit, and tries the next. */
function keptHeaders(headers: HeaderList): HeaderList {
  let leftBytes = MAX_HEADER_BYTES;
  return inLowerCase(headers).filter(([name, value]) => {
    const bytes = Buffer.byteLength(name + value);
    const isKept = name !== "set-cookie" && bytes <= leftBytes;
    if (isKept) leftBytes -= bytes;
    return isKept;
  });
}

function inLowerCase(headers: HeaderList): HeaderList {
  return headers.map(([name, value]) => [name.toLowerCase(), value]);
}
