import { describe, ZraftError } from "./error.js";

/** The largest JSON of a function's arguments. */
export const MAX_ARGUMENTS_BYTES = 2 << 20;

/** Nodes read 127 levels of arrays and objects, and a session's message takes one of them. */
const MAX_DEPTH = 126;

/** With the flag `u`, a whole pair is one character and does not match. */
const LONE_SURROGATE = /[\ud800-\udfff]/u;

/** JSON as zraft reads it. Throws a {@link ZraftError} for a value that a node could not read, or would read as another one. */
export function toJson(value: unknown): string {
  const depths = new Map<unknown, number>();
  function replace(this: Record<string, unknown>, key: string, part: unknown): unknown {
    checkString(key);
    // `part` has been through `toJSON`, which turns a `Buffer` into an object.
    const converted = convertBinary(this[key]) ?? convert(part);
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

/** The size of a string in UTF-8. */
export function byteLength(text: string): number {
  return new TextEncoder().encode(text).length;
}

/** The error for arguments above a limit. */
export function tooLarge(bytes: number, maxBytes: number): ZraftError {
  return new ZraftError(413, `the arguments have ${bytes} bytes as JSON, and the node accepts ${maxBytes}: send less`);
}

/** Parses JSON. None if it is something else. */
export function parsed(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

function convert(value: unknown): unknown {
  if (typeof value === "string") checkString(value);
  if (typeof value === "bigint" || (typeof value === "number" && !Number.isFinite(value))) return String(value);
  if (typeof value === "function" || typeof value === "symbol") throw new TypeError(`JSON has no ${typeof value}s`);
  // JSON.stringify would write `{}` for these.
  if (value instanceof Map || value instanceof Set) throw new TypeError("use an array in place of a Map or a Set");
  if (value instanceof Promise) throw new TypeError("one is a Promise: await it");
  return value;
}

/** Bytes become base64, and other typed arrays become lists. None for any other value. */
function convertBinary(value: unknown): unknown {
  if (value instanceof ArrayBuffer) return base64(new Uint8Array(value));
  if (!ArrayBuffer.isView(value)) return undefined;
  const isBytes = value instanceof Uint8Array || value instanceof Uint8ClampedArray || value instanceof DataView;
  if (isBytes) return base64(new Uint8Array(value.buffer, value.byteOffset, value.byteLength));
  return Array.from(value as unknown as ArrayLike<unknown>);
}

function base64(bytes: Uint8Array): string {
  // Engines limit the number of arguments of a call.
  const step = 8192;
  let binary = "";
  for (let at = 0; at < bytes.length; at += step) binary += String.fromCharCode(...bytes.subarray(at, at + step));
  return btoa(binary);
}

function checkString(text: string): void {
  if (LONE_SURROGATE.test(text)) {
    throw new TypeError("a string has a lone surrogate, such as half an emoji: cut strings between characters");
  }
}
