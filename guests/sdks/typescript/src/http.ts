/**
 * The headers and bodies of requests, responses and webhooks.
 *
 * @module
 */

import { engine } from "#engine";
import type { HeaderList } from "./engine.js";
import { TextDecoder } from "./globals/text.js";
import type { Shape } from "./shape.js";
import type { Json } from "./type.js";

/** The fields of a form. An array repeats its field, and `undefined` leaves it out. */
export type Form = Record<string, FormValue | readonly FormValue[] | undefined>;
type FormValue = string | number | bigint | boolean;

/** Headers, and at most one kind of body. Unless a header says otherwise, the body determines the content type. */
export type Content = { headers?: Record<string, string> } & (
  | { body?: string | Uint8Array; json?: never; form?: never }
  | { body?: never; json: unknown; form?: never }
  | { body?: never; json?: never; form: Form }
);

/** The body of a response or of a webhook. */
export interface ReceivedBody {
  readonly body: Uint8Array;
  /** Decodes the body as UTF-8, and replaces invalid bytes. */
  text(): string;
  /** Parses the body, and throws if it is not JSON. Nothing checks that the result is a `T`. */
  json<T = Json>(): T;
}

/** @internal */
export const HEADER_LIST: Shape = {
  kind: "list",
  item: { kind: "tuple", items: [{ kind: "string" }, { kind: "string" }] },
};

/** @internal */
export function isHeaderName(name: string): boolean {
  return /^[\w!#$%&'*+.^`|~-]+$/.test(name);
}

/** @internal */
export function encodeContent(content: Content): { headers: HeaderList; body: Uint8Array } {
  const headers = entriesOf("the headers", content.headers ?? {});
  const [wrong] = headers.find(([, value]) => typeof value !== "string") ?? [];
  if (wrong !== undefined) throw new TypeError(`the value of the header ${wrong} must be a string`);

  const [body, type] = bodyOf(content);
  if (type && !headers.some(([name]) => name.toLowerCase() === "content-type")) headers.push(["content-type", type]);
  return { headers, body: typeof body === "string" ? engine.encodeText(body.toWellFormed()) : body };
}

function bodyOf({ body, json, form }: Content): [body: string | Uint8Array, type?: string] {
  if ([body, json, form].filter((it) => it !== undefined).length > 1) {
    throw new TypeError("pass only one of body, json and form");
  }
  if (json !== undefined) return [JSON.stringify(json), "application/json"];
  if (form !== undefined) return [encodeForm(form), "application/x-www-form-urlencoded"];
  if (body === undefined) return [""];
  if (typeof body === "string") return [body, "text/plain; charset=utf-8"];
  if (body instanceof Uint8Array) return [body, "application/octet-stream"];
  throw new TypeError("a body is a string or a Uint8Array: pass an object as json or as form");
}

/** `URLSearchParams` would add 0.3 MiB to the bundle. */
function encodeForm(form: Form): string {
  const encode = (value: FormValue) => encodeURIComponent(String(value).toWellFormed()).replaceAll("%20", "+");
  const fields = entriesOf("a form", form).flatMap(([name, values = []]) =>
    [values].flat().map((value) => {
      if (typeof value !== "object") return `${encode(name)}=${encode(value)}`;
      throw new TypeError(`the field ${name} of a form must be a string, a number or a boolean, or an array of those`);
    }),
  );
  return fields.join("&");
}

/** A `Map` would otherwise pass for an empty object. */
function entriesOf<T>(what: string, object: Record<string, T>): [string, T][] {
  if (Symbol.iterator in Object(object)) throw new TypeError(`${what} must be a plain object, as in { name: "value" }`);
  return Object.entries(object);
}

/** @internal Joins the values of a repeated header, as `fetch` does. */
export function headersOf(list: HeaderList): Record<string, string> {
  const joined = new Map<string, string>();
  for (const [name, value] of list) joined.set(name, joined.has(name) ? `${joined.get(name)}, ${value}` : value);
  return Object.fromEntries(joined);
}

/** @internal */
export function receivedBody(body: Uint8Array): ReceivedBody {
  const text = () => new TextDecoder().decode(body);
  return { body, text, json: () => JSON.parse(text()) };
}
