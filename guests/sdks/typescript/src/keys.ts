/**
 * Keys as the engine passes them.
 *
 * @module
 */

import { engine } from "#engine";
import type { Key, KeyRange } from "./engine.js";

const NAME = engine.codec({ kind: "string" }, "the name of a table or an index");

/** The start of all keys of a table or an index: its name and a zero. */
export function prefixOf(name: string): Key {
  return engine.encodeKey(NAME, name).slice(0, -1);
}

/** The first key after all that begin with `prefix`. No key of a table begins with another of its keys. */
export function afterPrefix(prefix: Key): Key | undefined {
  let end = prefix.length;
  while (prefix[end - 1] === "\xff") end--;
  return end === 0 ? undefined : prefix.slice(0, end - 1) + String.fromCharCode(prefix.charCodeAt(end - 1) + 1);
}

export function rangeOf(prefix: Key): KeyRange {
  return [prefix, afterPrefix(prefix)];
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
