import { engine } from "#engine";
import { declare } from "./declarations.js";
import type { Lifetime } from "./engine.js";
import { bytesOf, keyOf } from "./keys.js";
import { writes } from "./nested.js";
import { Rows } from "./rows.js";
import { checkLifetime } from "./storage.js";

/** Declares that the service writes keys outside its tables, through {@link store}. */
export function allowRawKeys(): void {
  declare("allowRawKeys").isRaw = true;
}

const deleteRange: (start: Uint8Array, end?: Uint8Array) => void = (start, ...end) => {
  engine.deleteRange(keyOf(start), end.length === 0 ? undefined : keyOf(end[0] as Uint8Array));
  writes.count++;
};

/** The keys and values on which tables are built. Ranges include their start, but not their end. */
export const store = {
  get: (key: Uint8Array): Uint8Array | undefined => engine.get(keyOf(key)),
  put: (key: Uint8Array, value: Uint8Array): void => {
    engine.put(keyOf(key), value);
    writes.count++;
  },
  /** Returns false, and writes nothing, if that time has passed or that session has ended. */
  putFor: (key: Uint8Array, value: Uint8Array, lifetime: Lifetime): boolean => {
    checkLifetime(lifetime);
    const isWritten = engine.putFor(keyOf(key), value, lifetime);
    if (isWritten) writes.count++;
    return isWritten;
  },
  lifetime: (key: Uint8Array): Lifetime | undefined => engine.lifetimeOf(keyOf(key)),
  delete: (key: Uint8Array): void => {
    engine.delete(keyOf(key));
    writes.count++;
  },
  /** To delete all keys from `start` on, leave `end` out. An `end` that is `undefined` throws. */
  deleteRange,
  range(start: Uint8Array = new Uint8Array(), end?: Uint8Array): Rows<{ key: Uint8Array; value: Uint8Array }> {
    const range = [keyOf(start), end === undefined ? end : keyOf(end)] as const;
    return new Rows({ table: "", decode: (key, value) => ({ key: bytesOf(key), value }) }, { prefix: "", range });
  },
};
