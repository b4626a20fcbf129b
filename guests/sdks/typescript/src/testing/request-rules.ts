/**
 * The rules of `docs/reference/requests.md` for the parts of a request, and for when it is retried.
 *
 * @module
 */

import type { HeaderList, RawRequest, RawResponse, RawSendOptions } from "../engine.js";
import { isHeaderName } from "../http.js";
import { MAX_TIMEOUT_MS, MIN_TIMEOUT_MS } from "../limits.js";
import { checkSize, Refusal } from "./refusal.js";

const MAX_PATH_BYTES = 4096;
const MAX_HEADERS = 32;
export const MAX_HEADER_BYTES = 8 << 10;
const MAX_BODY_BYTES = 256 << 10;
const MAX_KEY_BYTES = 255;

/** Besides these statuses, a node retries after all from 500 on. */
const RETRIED_STATUSES = [408, 409, 425, 429];

const METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];

const RESERVED_PREFIXES = ["proxy-", "webhook-", "x-forwarded-"];
const RESERVED_HEADERS =
  `accept-encoding connection content-length expect forwarded host idempotency-key keep-alive range
  te trailer transfer-encoding upgrade x-host x-http-method-override x-original-url x-rewrite-url`.split(/\s+/);

export function checkRequest({ method, path, headers, body, timeoutMs }: RawRequest): void {
  if (!METHODS.includes(method)) throw forbidden(`the method ${JSON.stringify(method)}`, `use ${METHODS.join(", ")}`);
  checkPath(path);
  checkHeaders(headers);
  checkSize("the body of a request", body.length, MAX_BODY_BYTES);
  if (timeoutMs < MIN_TIMEOUT_MS || timeoutMs > MAX_TIMEOUT_MS) {
    throw new Refusal("limit", "the timeout of a request must be from a second to 7 days");
  }
}

export function checkOptions({ idempotencyKey: key, finalStatuses }: RawSendOptions): void {
  if (key !== undefined && (key.length > MAX_KEY_BYTES || !/^[!-~]+$/.test(key))) {
    const advice = `use 1 to ${MAX_KEY_BYTES} visible ASCII characters, without spaces`;
    throw forbidden(`the idempotency key ${JSON.stringify(key)}`, advice);
  }
  const wrong = finalStatuses.find((status) => status < 400 || status > 599);
  if (wrong !== undefined) throw forbidden(`the final status ${wrong}`, "use 400 to 599");
}

/** Whether a response ends its request. A node retries after any other. */
export function isFinal(options: RawSendOptions, [status, headers]: RawResponse): boolean {
  if (status < 400) return true;

  const obeyed = options.obeyRetryHeaders ? headers : [];
  const header = (wanted: string) => obeyed.find(([name]) => name === wanted)?.[1];
  const shouldRetry = header("stripe-should-retry");
  if (shouldRetry === "true") return false;
  if (shouldRetry === "false" || options.finalStatuses.includes(status)) return true;
  return header("retry-after") === undefined && status < 500 && !RETRIED_STATUSES.includes(status);
}

function checkPath(path: string): void {
  checkSize("the path of a request", path.length, MAX_PATH_BYTES);
  const what = `the path ${JSON.stringify(path)}`;
  if (!/^($|\?|\/(?!\/))/.test(path)) throw forbidden(what, "begin it with a single / or with ?");
  if (/[^!-~]|["#<>\\^{|}`]/.test(path)) throw forbidden(what, "pass its variable parts through encodeURIComponent");

  const [route = ""] = path.split("?");
  const decoded = route.replace(/%([\da-f]{2})/gi, (_, digits) => String.fromCharCode(Number.parseInt(digits, 16)));
  const isRelative = (segment: string) => segment === "." || segment === ".." || segment.startsWith("..;");
  if (/%(25|5c)/i.test(route)) throw forbidden(what, "move a value with % or \\ to the query or the body");
  if (decoded.split("/").some(isRelative)) {
    throw forbidden(what, "it could lead out of the endpoint's URL");
  }
}

function checkHeaders(headers: HeaderList): void {
  if (headers.length > MAX_HEADERS) {
    throw new Refusal("limit", `a request has ${headers.length} headers, and the limit is ${MAX_HEADERS}`);
  }
  checkSize("the list of a request's headers", headers.flat().join("").length, MAX_HEADER_BYTES);

  for (const [name, value] of headers) {
    const [what, lower] = [`the header ${JSON.stringify(name)}`, name.toLowerCase()];
    if (!isHeaderName(name)) throw forbidden(what, "its name is not an HTTP token");
    if (/[^\t -~]/.test(value))
      throw forbidden(what, "use only visible ASCII characters, spaces and tabs in its value");
    if (RESERVED_HEADERS.includes(lower) || RESERVED_PREFIXES.some((prefix) => lower.startsWith(prefix))) {
      throw forbidden(what, "it is reserved for the node");
    }
  }
}

function forbidden(what: string, advice: string): Refusal {
  return new Refusal("forbidden", `a request cannot have ${what}: ${advice}`);
}
