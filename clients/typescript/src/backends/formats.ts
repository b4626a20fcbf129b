import { toJson } from "../json.js";

/** Converts the messages of a backend to bytes and back. Both methods throw if they cannot. */
export interface Format {
  encode(message: unknown): Uint8Array;
  decode(bytes: Uint8Array): unknown;
}

export const BYTES: Format = {
  encode(message) {
    if (!(message instanceof Uint8Array)) throw new TypeError("it must be a Uint8Array; for JSON, use `jsonBackend`");
    // A retry must send the same bytes, even if the caller has reused its buffer.
    return new Uint8Array(message);
  },
  decode: (bytes) => bytes,
};

/** Marks a string that stands for a large integer. It is a lone surrogate, which no valid string has. */
const INTEGER = "\ud800";

/** A string or a number in JSON. */
const LITERAL = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** Backends write 64-bit integers as JSON numbers, which `JSON.parse` would round. */
export const JSON_FORMAT: Format = {
  encode(message) {
    if (message === undefined) throw new TypeError("it is undefined");
    const text = toJson(message, (integer) => INTEGER + integer);
    return new TextEncoder().encode(text.replace(/"\\ud800(-?\d+)"/g, "$1"));
  },
  decode(bytes) {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(bytes);
    if (!/\d{16}/.test(text)) return JSON.parse(text);
    const isLarge = (literal: string) => /^-?\d+$/.test(literal) && !Number.isSafeInteger(Number(literal));
    return JSON.parse(
      text.replace(LITERAL, (literal) => (isLarge(literal) ? `"${INTEGER}${literal}"` : literal)),
      (_, value) => (typeof value === "string" && value.startsWith(INTEGER) ? BigInt(value.slice(1)) : value),
    );
  },
};
