import { engine } from "#engine";
import type { Codec, Key, RawEntry } from "./engine.js";
import type { Bounds, KeySpace, Prefix, Span } from "./ranges.js";
import { type HostIndex, Rows } from "./rows.js";
import type { Shape } from "./shape.js";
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
  readonly #table: TableStorage;
  readonly #index: FieldIndex | ComputedIndex;
  readonly #keys: KeySpace;
  /** Decodes both keys of an entry. */
  readonly #entries: Codec;
  readonly #host: HostIndex | undefined;

  /** @internal */
  constructor(table: TableStorage, index: FieldIndex | ComputedIndex) {
    this.#table = table;
    this.#index = index;
    this.#keys = index.keys;
    const shape: Shape = { kind: "tuple", items: [index.keys.shape, table.keys.shape] };
    this.#entries = engine.codec(shape, `an entry of the index "${index.name}"`);
    if ("keysOf" in index) return;
    this.#host = {
      name: index.name,
      prefix: index.keys.prefix,
      rowKeyOf: (entry) => this.#rowKeyOf(entry),
      entryOf: (key, row) => table.fieldEntry(index, key, row),
    };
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
    return this.#rows(this.#keys.equalTo(indexKey));
  }

  /** The rows whose keys in the index begin with `prefix`. */
  prefix(prefix: Prefix<I>): Rows<IndexEntry<I, K, V>> {
    return this.#rows(this.#keys.startingWith(prefix));
  }

  range(bounds: Bounds<Readonly<I>>): Rows<IndexEntry<I, K, V>> {
    return this.#rows(this.#keys.between(bounds));
  }

  all(): Rows<IndexEntry<I, K, V>> {
    return this.#rows(this.#keys.all());
  }

  #rows(span: Span): Rows<IndexEntry<I, K, V>> {
    const decode = (entry: Key, bytes: Uint8Array) => {
      const { 0: indexKey, 1: key } = this.#split(entry);
      return { indexKey, key, row: this.#table.decodeRow(bytes) as V };
    };
    const table = this.#table.keys.prefix;
    if (this.#host) return new Rows({ ...span, table, decode, hostIndex: this.#host });
    return new Rows({ ...span, table, decode, resolve: (entry) => this.#withRow(entry) });
  }

  #rowKeyOf(entry: Key): Key {
    return this.#table.keys.encode(this.#split(entry)[1]);
  }

  #split(entry: Key): [I, K] {
    return engine.decodeKey(this.#entries, entry.slice(this.#keys.prefix.length)) as [I, K];
  }

  /** Drops an entry that the row no longer yields, because the function has changed without a new version. */
  #withRow({ 0: entry }: RawEntry): RawEntry | undefined {
    const key = this.#rowKeyOf(entry);
    const bytes = this.#table.read(key);
    return bytes && this.#table.storedEntries(key, bytes).has(entry) ? [entry, bytes] : undefined;
  }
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
