import { engine } from "#engine";
import { declare } from "./declarations.js";
import type { HeaderList } from "./engine.js";
import { HEADER_LIST, headersOf, isHeaderName, type ReceivedBody, receivedBody } from "./http.js";
import { checkDistinct, checkPlainName } from "./names.js";
import type { Shape } from "./shape.js";

const MAX_HEADERS = 32;

/** A kind of webhook. Its provider posts to `/v1/CLUSTER/webhooks/NAME`. */
export interface WebhookKind {
  readonly name: string;
  readonly secret: string;
}

export interface WebhookOptions<Header extends string> {
  /** The name of a secret in the configuration of the nodes, which also says how the provider signs. */
  secret: string;
  /** The headers that the handler gets. */
  headers?: readonly Header[];
}

/** A webhook whose signature the node has verified. */
export interface Delivery<Header extends string = never> extends ReceivedBody {
  /** The provider's ID of the delivery. */
  readonly id: string;
  /** Those of the declared headers that were present. The names are in lower case. */
  readonly headers: { readonly [Name in Lowercase<Header>]?: string };
}

/**
 * Declares a kind of webhook. The cluster calls `handler` once for each delivery, and remembers its ID for 7 days. A
 * handler that throws is retried like that of a timer. Timers, requests and webhooks share one set of names.
 */
export function webhook<const Header extends string = never>(
  name: string,
  options: WebhookOptions<Header>,
  handler: NoInfer<(delivery: Delivery<Header>) => void>,
): WebhookKind {
  const label = `the webhook "${name}"`;
  const { secret, headers = [], ...others } = options;
  const [unknown] = Object.keys(others);
  if (unknown) throw new TypeError(`${label} has no option ${unknown}: it has secret and headers`);
  checkPlainName("a webhook", name);
  checkPlainName("a secret", secret);
  if (!Array.isArray(headers) || headers.length > MAX_HEADERS || !headers.every(isHeaderName)) {
    throw new TypeError(`the headers of ${label} must be a list of up to ${MAX_HEADERS} names of HTTP headers`);
  }
  const names = headers.map((header) => header.toLowerCase());
  checkDistinct(`headers of ${label}`, names);
  if (typeof handler !== "function") throw new TypeError(`${label} needs a handler as its third argument`);

  const shape: Shape = { kind: "tuple", items: [{ kind: "string" }, HEADER_LIST, { kind: "bytes" }] };
  const codec = engine.codec(shape, `a delivery of ${label}`);
  const decode = (bytes: Uint8Array) => engine.decodeRow(codec, bytes, 0) as [string, HeaderList, Uint8Array];
  const run = (_: string, bytes: Uint8Array) => {
    const [id, present, body] = decode(bytes);
    return handler({ id, headers: headersOf(present) as Delivery<Header>["headers"], ...receivedBody(body) });
  };
  declare(label).timers.push({ name, shape, codec, decode, run, webhook: { secret, headers: names } });
  return { name, secret };
}
