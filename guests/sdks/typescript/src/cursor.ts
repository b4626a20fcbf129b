/**
 * The cursors between pages. They equal those of the other SDKs, so a client can keep one across a rewrite.
 *
 * A cursor is a letter for the direction, followed in hexadecimal by the last key of a page and a checksum. The key lacks
 * the prefix that the whole range shares, but the checksum covers it. A forged cursor only moves the start within the
 * range.
 *
 * @module
 */

import type { Key } from "./engine.js";
import { fromHex, toHex } from "./keys.js";

const CHECKSUM_DIGITS = 8;

export function cursorAt(key: Key, prefix: Key, isReversed: boolean): string {
  return (isReversed ? "p" : "n") + toHex(key.slice(prefix.length)) + checksum(key);
}

/** Returns the key in a cursor, unless the cursor is damaged or belongs to another list. */
export function keyIn(cursor: string, prefix: Key, isReversed: boolean, maxKeyBytes: number): Key | undefined {
  if (cursor.length > 1 + 2 * (maxKeyBytes - prefix.length) + CHECKSUM_DIGITS) return undefined;
  const rest = fromHex(cursor.slice(1, -CHECKSUM_DIGITS));
  return rest !== undefined && cursorAt(prefix + rest, prefix, isReversed) === cursor ? prefix + rest : undefined;
}

/** FNV-1a with 32 bits. */
function checksum(key: Key): string {
  let sum = 0x811c9dc5;
  for (let at = 0; at < key.length; at++) sum = Math.imul(sum ^ key.charCodeAt(at), 0x01000193);
  return (sum >>> 0).toString(16).padStart(CHECKSUM_DIGITS, "0");
}
