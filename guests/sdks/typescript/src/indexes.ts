import { engine } from "#engine";
import type { Key, RawEntry } from "./engine.js";
import { endFinder, rangeOf } from "./keys.js";
import type { Bounds, KeySpace, Prefix } from "./ranges.js";
import { Rows, type Source } from "./rows.js";
import { type Column, type ComputedIndex, type FieldIndex, isExempt, type TableStorage } from "./storage.js";

/** A row with its key in the table, and its key in an index. */
export interface IndexEntry<I, K, V> {
  indexKey: I;
  key: K;
  row: V;
}

/** The fields that a table can be indexed by, such as `address.city` or `$key.0`. */
export type FieldPath<K, V> = "$row" | "$key" | Paths<V> | `$key.${Paths<K> | Positions<K>}`;

/** The key in an index on these fields: the value of one field, or a tuple of several. */
export type KeyOfFields<K, V, Paths extends readonly string[]> = Paths extends readonly [infer Only]
  ? At<K, V, Only>
  : { -readonly [Position in keyof Paths]: At<K, V, Paths[Position]> };

type Positions<T> = [T] extends [readonly unknown[]] ? keyof T & `${number}` : never;

/** Only records have paths. An option of one has none, since the host cannot look inside it. */
type Paths<T, Depth extends unknown[] = []> = Depth["length"] extends 4
  ? never
  : [T] extends [readonly unknown[] | Uint8Array | Map<unknown, unknown>]
    ? never
    : [T] extends [object]
      ? { [Name in keyof T & string]-?: Name | `${Name}.${Paths<T[Name], [...Depth, 0]>}` }[keyof T & string]
      : never;

type At<K, V, Path> = Path extends "$row" | "$key" | `$key.${string}` ? Get<{ $key: K; $row: V }, Path> : Get<V, Path>;

type Get<T, Path> = Path extends `${infer First extends keyof T & string}.${infer Rest}`
  ? Get<T[First], Rest>
  : Path extends keyof T
    ? Exclude<T[Path], undefined>
    : never;

/** Finds the rows of a table by something other than their key. Rows with equal keys are in the order of the table. */
export class Index<I, K, V> {
  readonly #index: FieldIndex | ComputedIndex;
  readonly #keys: KeySpace;
  readonly #source: Source<IndexEntry<I, K, V>>;

  /** @internal */
  constructor(table: TableStorage, index: FieldIndex | ComputedIndex) {
    this.#index = index;
    this.#keys = index.keys;
    this.#source = sourceOf(table, index) as Source<IndexEntry<I, K, V>>;
  }

  /**
   * The row with this key in a unique index. A key with `null` in it finds nothing there, since many rows can have it.
   * In any other index, this is the first row with the key.
   */
  find(indexKey: Readonly<I>): IndexEntry<I, K, V> | undefined {
    const index = this.#index;
    if (index.keys.isNullable && "isUnique" in index && index.isUnique && isExempt(index, indexKey)) return undefined;
    return this.by(indexKey).first();
  }

  /** The rows with this key. */
  by(indexKey: Readonly<I>): Rows<IndexEntry<I, K, V>> {
    return new Rows(this.#source, this.#keys.equalTo(indexKey));
  }

  /** The rows whose keys in the index begin with `prefix`. */
  prefix(prefix: Prefix<I>): Rows<IndexEntry<I, K, V>> {
    return new Rows(this.#source, this.#keys.startingWith(prefix));
  }

  range(bounds: Bounds<Readonly<I>>): Rows<IndexEntry<I, K, V>> {
    return new Rows(this.#source, this.#keys.between(bounds));
  }

  all(): Rows<IndexEntry<I, K, V>> {
    return new Rows(this.#source, this.#keys.all());
  }
}

function sourceOf(
  table: TableStorage,
  index: FieldIndex | ComputedIndex,
): Source<IndexEntry<unknown, unknown, unknown>> {
  const { decodeKey, decodeRow } = engine;
  const { name, keys } = index;
  const { rowCodec, version } = table;
  const { prefix } = table.keys;
  // The entries of the host's indexes lack the name.
  const start = "keysOf" in index ? keys.prefix.length : 0;
  const endOfIndexKey = endFinder(keys.shape);
  const rowKeyOf = (entry: Key) => prefix + entry.slice(endOfIndexKey(entry, start));

  const both = engine.codec(
    { kind: "tuple", items: [keys.shape, table.keys.shape] },
    `an entry of the index "${name}"`,
  );
  // This runs for each row, so it calls the engine directly where it can.
  const decode = (entry: Key, bytes: Uint8Array) => {
    const pair = decodeKey(both, start > 0 ? entry.slice(start) : entry) as unknown[];
    const row = bytes[0] === version ? decodeRow(rowCodec, bytes, 1) : table.decodeRow(bytes);
    return { indexKey: pair[0], key: pair[1], row };
  };

  if (!("keysOf" in index)) {
    const entryOf = (key: Key, row: Uint8Array) => table.fieldEntry(index, key, row);
    return {
      table: prefix,
      decode,
      hostIndex: { name, prefix: keys.prefix, rows: rangeOf(prefix), rowKeyOf, entryOf },
    };
  }

  // This drops an entry that the row no longer yields, because the function has changed without a new version.
  const resolve = (entry: RawEntry) => {
    const key = rowKeyOf(entry[0]);
    const bytes = table.read(key);
    if (bytes === undefined) return false;
    entry[1] = bytes;
    return table.storedEntries(key, bytes).has(entry[0]);
  };
  return { table: prefix, decode, resolve };
}

/** @internal Finds a field of an index in the types of its table. */
export function columnOf(table: TableStorage, field: string, label: string): Column {
  const path = field.split(".");
  if (path[0] !== "$key" && path[0] !== "$row") path.unshift("$row");
  const isKey = path[0] === "$key";
  let shape = isKey ? table.keys.shape : table.rowShape;
  const stored = isKey || path.length === 1 ? path.slice(0, 1) : [];
  for (const name of path.slice(1)) {
    const positions = shape.kind === "tuple" && isKey ? shape.items : [];
    const parts =
      shape.kind === "record"
        ? shape.fields
        : positions.map((shape, at) => ({ property: `${at}`, stored: `${at}`, shape }));
    const part = parts.find((it) => it.property === name);
    if (part === undefined) {
      const known = parts.map((it) => it.property).join(", ") || "none";
      throw new TypeError(`${label} names the field ${field}, but there is no ${name}; there are: ${known}`);
    }
    stored.push(part.stored);
    shape = part.shape;
  }
  return { stored: stored.join("."), path, shape };
}
