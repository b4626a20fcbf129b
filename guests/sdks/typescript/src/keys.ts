/**
 * Keys as the engine passes them.
 *
 * @module
 */

import { engine } from "#engine";
import type { Key, KeyRange } from "./engine.js";
import { partsOf, type Shape } from "./shape.js";

const NAME = engine.codec({ kind: "string" }, "the name of a table or an index");

const FIXED_BYTES: Partial<Record<Shape["kind"], number>> = { bool: 1, enum: 1, char: 4 };

/** The start of all keys of a table or an index: its name and a zero. */
export function prefixOf(name: string): Key {
  return engine.encodeKey(NAME, name).slice(0, -1);
}

/** The first key after all that begin with `prefix`. No key of a table begins with another of its keys. */
export function afterPrefix(prefix: Key): Key | undefined {
  for (let at = prefix.length - 1; at >= 0; at--) {
    const byte = prefix.charCodeAt(at);
    if (byte < 0xff) return prefix.slice(0, at) + String.fromCharCode(byte + 1);
  }
  return undefined;
}

export function rangeOf(prefix: Key): KeyRange {
  return [prefix, afterPrefix(prefix)];
}

/** Returns a function that finds the end of an encoded key of this type. That takes much less fuel than decoding it. */
export function endFinder(shape: Shape): (encoded: Key, start: number) => number {
  const parts = partsOf(shape).map(endFinder);
  if (parts.length > 0) {
    const afterParts = parts.reduce((first, next) => (encoded, start) => next(encoded, first(encoded, start)));
    if (shape.kind !== "option") return afterParts;
    return (encoded, start) => (encoded.charCodeAt(start) === 0 ? start + 1 : afterParts(encoded, start + 1));
  }
  if (shape.kind === "string" || shape.kind === "bytes") return (encoded, start) => encoded.indexOf("\0\0", start) + 2;

  const length = shape.kind === "integer" ? shape.bits / 8 : (FIXED_BYTES[shape.kind] ?? 0);
  return (_, start) => start + length;
}

export function bytesOf(key: Key): Uint8Array {
  return Uint8Array.from(key, (character) => character.charCodeAt(0));
}

export function keyOf(bytes: Uint8Array): Key {
  // A number would become the empty key, at which all ranges begin.
  if (!(bytes instanceof Uint8Array || Array.isArray(bytes))) throw new TypeError("a key of the store is a Uint8Array");
  return Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
}

export function toHex(key: Key): string {
  return Array.from(key, (character) => character.charCodeAt(0).toString(16).padStart(2, "0")).join("");
}

/** Accepts only what {@link toHex} returns. */
export function fromHex(digits: string): Key | undefined {
  if (digits.length % 2 !== 0 || /[^0-9a-f]/.test(digits)) return undefined;
  return digits.replace(/../g, (pair) => String.fromCharCode(Number.parseInt(pair, 16)));
}
