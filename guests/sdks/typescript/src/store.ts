import { engine } from "#engine";
import { declare } from "./declarations.js";
import type { Lifetime } from "./engine.js";
import { bytesOf, keyOf } from "./keys.js";
import { Rows } from "./rows.js";
import { checkLifetime } from "./storage.js";

/** Declares that the service writes keys outside its tables, through {@link store}. */
export function allowRawKeys(): void {
  declare("allowRawKeys").isRaw = true;
}

const deleteRange: (start: Uint8Array, end?: Uint8Array) => void = (start, ...end) => {
  engine.deleteRange(keyOf(start), end.length === 0 ? undefined : keyOf(end[0] as Uint8Array));
};

/** The keys and values on which tables are built. Ranges include their start, but not their end. */
export const store = {
  get: (key: Uint8Array): Uint8Array | undefined => engine.get(keyOf(key)),
  put: (key: Uint8Array, value: Uint8Array): void => engine.put(keyOf(key), value),
  /** Returns false, and writes nothing, if that time has passed or that session has ended. */
  putFor: (key: Uint8Array, value: Uint8Array, lifetime: Lifetime): boolean => {
    checkLifetime(lifetime);
    return engine.putFor(keyOf(key), value, lifetime);
  },
  lifetime: (key: Uint8Array): Lifetime | undefined => engine.lifetimeOf(keyOf(key)),
  delete: (key: Uint8Array): void => engine.delete(keyOf(key)),
  /** To delete all keys from `start` on, leave `end` out. An `end` that is `undefined` throws. */
  deleteRange,
  range(start: Uint8Array = new Uint8Array(), end?: Uint8Array): Rows<{ key: Uint8Array; value: Uint8Array }> {
    const range = [keyOf(start), end === undefined ? end : keyOf(end)] as const;
    return new Rows({ table: "", decode: (key, value) => ({ key: bytesOf(key), value }) }, { prefix: "", range });
  },
};
