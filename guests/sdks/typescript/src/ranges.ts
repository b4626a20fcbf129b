/**
 * Turns keys, prefixes and bounds into ranges of the store.
 *
 * @module
 */

import { engine } from "#engine";
import type { Codec, Key, KeyRange } from "./engine.js";
import { afterPrefix, prefixOf, rangeOf } from "./keys.js";
import { isKeyShape, type Shape } from "./shape.js";

/** The first parts of a tuple, or the start of a string or of bytes. */
export type Prefix<K> = [K] extends [readonly unknown[]] ? Start<K> : [K] extends [string | Uint8Array] ? K : never;

type Start<Parts> = Parts extends readonly [...infer First, unknown]
  ? First extends []
    ? never
    : Readonly<First> | Start<First>
  : never;

/** The ends of a range of keys. An end that is left out is open. */
export interface Bounds<K> {
  /** The first key. */
  from?: K | undefined;
  /** The last key before the range. */
  after?: K | undefined;
  /** The last key. */
  to?: K | undefined;
  /** The first key after the range. */
  before?: K | undefined;
}

/** A range, and what all its keys begin with. */
export interface Span {
  prefix: Key;
  range: KeyRange;
}

/** The keys of one table or index. */
export class KeySpace {
  readonly prefix: Key;
  readonly shape: Shape;
  readonly codec: Codec;
  /** Whether a key can be `null`, or a tuple with `null` in it. */
  readonly isNullable: boolean;
  readonly #label: string;
  readonly #parts: Codec[];

  constructor(name: string, shape: Shape, label: string) {
    if (!isKeyShape(shape)) {
      const fit =
        "integers, strings, bytes, booleans, enums of up to 256 cases, and options, tuples or records of these";
      throw new TypeError(`${label} cannot have this type: use ${fit}`);
    }
    this.prefix = prefixOf(name);
    this.shape = shape;
    this.codec = engine.codec(shape, label);
    this.isNullable = isNullable(shape);
    this.#label = label;
    this.#parts = shape.kind === "tuple" ? shape.items.map((item) => engine.codec(item, `a part of ${label}`)) : [];
  }

  encode(key: unknown): Key {
    return this.prefix + engine.encodeKey(this.codec, this.isNullable ? this.defined(key) : key);
  }

  /** Throws if a key has `undefined` where `null` can be. The engine would take the one for the other. */
  defined(key: unknown): unknown {
    if (!hasUndefined(key, this.shape)) return key;
    throw new TypeError(`${this.#label} cannot be undefined: check for a missing value first, or pass null`);
  }

  all(): Span {
    return spanOf(this.prefix);
  }

  equalTo(key: unknown): Span {
    return spanOf(this.encode(key));
  }

  startingWith(prefix: unknown): Span {
    // Without the two zeros that end it.
    if (this.shape.kind === "string" || this.shape.kind === "bytes") return spanOf(this.encode(prefix).slice(0, -2));
    if (!Array.isArray(prefix) || prefix.length > this.#parts.length) {
      throw new TypeError(`a prefix of ${this.#label} is the start of a string, of bytes or of a tuple`);
    }
    if (this.isNullable) this.defined(prefix);
    let start = this.prefix;
    for (let at = 0; at < prefix.length; at++) start += engine.encodeKey(this.#parts[at] as Codec, prefix[at]);
    return spanOf(start);
  }

  between(bounds: Bounds<unknown>): Span {
    const { from, after, to, before, ...others } = bounds;
    const hasTwoEnds = (from !== undefined && after !== undefined) || (to !== undefined && before !== undefined);
    if (hasTwoEnds || typeof bounds !== "object" || Object.keys(others).length > 0) {
      throw new TypeError("a range has at most one of `from` and `after`, one of `to` and `before`, and nothing else");
    }
    let [start, end] = rangeOf(this.prefix);
    if (from !== undefined) start = this.encode(from);
    if (after !== undefined) start = afterPrefix(this.encode(after)) ?? start;
    if (to !== undefined) end = afterPrefix(this.encode(to));
    if (before !== undefined) end = this.encode(before);
    return { prefix: this.prefix, range: [start, end] };
  }
}

function isNullable(shape: Shape): boolean {
  return shape.kind === "option" || (shape.kind === "tuple" && shape.items.some(isNullable));
}

/** The optional fields of a record can be left out, as everywhere. */
function hasUndefined(key: unknown, shape: Shape | undefined): boolean {
  if (shape?.kind === "option") return key === undefined || hasUndefined(key, shape.inner);
  if (shape?.kind !== "tuple" || !Array.isArray(key)) return false;
  return key.findIndex((part, at) => hasUndefined(part, shape.items[at])) >= 0;
}

function spanOf(prefix: Key): Span {
  return { prefix, range: rangeOf(prefix) };
}
