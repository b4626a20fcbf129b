import { describe, ZraftError } from "./error.js";

/** Maximum size of a function's arguments as JSON. */
export const MAX_ARGUMENTS_BYTES = 2 << 20;

/** Nodes parse 127 levels of arrays and objects, and the envelope of a session message uses one of them. */
const MAX_DEPTH = 126;

/** With the `u` flag, a valid surrogate pair is one character and does not match. */
const LONE_SURROGATE = /[\ud800-\udfff]/u;

/**
 * Encodes a value as JSON for zraft. Throws a {@link ZraftError} if a node would reject or misread it. `fromBigint`
 * returns the string that stands for a `bigint`.
 */
export function toJson(value: unknown, fromBigint: (value: bigint) => string = String): string {
  const depths = new Map<unknown, number>();
  function replace(this: Record<string, unknown>, key: string, part: unknown): unknown {
    checkString(key);
    // `part` has been through `toJSON`, which turns a `Buffer` into an object.
    const converted = convertBinary(this[key]) ?? (typeof part === "bigint" ? fromBigint(part) : convert(part));
    if (typeof converted === "object" && converted !== null) {
      const depth = (depths.get(this) ?? 0) + 1;
      if (depth > MAX_DEPTH) throw new RangeError(`they are nested more than ${MAX_DEPTH} levels deep`);
      depths.set(converted, depth);
    }
    return converted;
  }
  try {
    return JSON.stringify(value, replace);
  } catch (error) {
    throw new ZraftError(400, `the arguments cannot be sent: ${describe(error)}`);
  }
}

/** Returns the size of a string in UTF-8. */
export function byteLength(text: string): number {
  return new TextEncoder().encode(text).length;
}

/** Returns the error for oversized arguments. */
export function tooLarge(bytes: number, maxBytes: number): ZraftError {
  return new ZraftError(413, `the arguments have ${bytes} bytes as JSON, and the node accepts ${maxBytes}: send less`);
}

/** Parses JSON. Returns `undefined` if it is invalid. */
export function parsed(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

function convert(value: unknown): unknown {
  if (typeof value === "string") checkString(value);
  if (typeof value === "number" && !Number.isFinite(value)) return String(value);
  if (typeof value === "function" || typeof value === "symbol") throw new TypeError(`JSON has no ${typeof value}s`);
  // JSON.stringify would write `{}` for these.
  if (value instanceof Map || value instanceof Set) throw new TypeError("use an array in place of a Map or a Set");
  if (value instanceof Promise) throw new TypeError("one is a Promise: await it");
  return value;
}

/** Converts bytes to base64, and other typed arrays to lists. Returns `undefined` for any other value. */
function convertBinary(value: unknown): unknown {
  if (value instanceof ArrayBuffer) return base64(new Uint8Array(value));
  if (!ArrayBuffer.isView(value)) return undefined;
  const isBytes = value instanceof Uint8Array || value instanceof Uint8ClampedArray || value instanceof DataView;
  if (isBytes) return base64(new Uint8Array(value.buffer, value.byteOffset, value.byteLength));
  return Array.from(value as unknown as ArrayLike<unknown>);
}

function base64(bytes: Uint8Array): string {
  // JavaScript engines limit the number of arguments in a call.
  const step = 8192;
  let binary = "";
  for (let at = 0; at < bytes.length; at += step) binary += String.fromCharCode(...bytes.subarray(at, at + step));
  return btoa(binary);
}

/** Throws if a string has no form in UTF-8. */
export function checkString(text: string): void {
  if (LONE_SURROGATE.test(text)) {
    throw new TypeError("a string has a lone surrogate, such as half an emoji: cut strings between characters");
  }
}
