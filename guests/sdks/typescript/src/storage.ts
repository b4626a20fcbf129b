/**
 * How a table is stored: its keys, its rows and the entries of its computed indexes. `Table` adds the types.
 *
 * @module
 */

import { engine } from "#engine";
import type { Callers } from "./callers.js";
import type { Codec, Key, Lifetime, RowAccess } from "./engine.js";
import { journal } from "./journal.js";
import { MAX_KEY_BYTES, MAX_VALUE_BYTES } from "./limits.js";
import { KeySpace } from "./ranges.js";
import { checkReturned } from "./row-checks.js";
import type { Shape } from "./shape.js";

/** An index that the host keeps. */
export interface FieldIndex {
  name: string;
  keys: KeySpace;
  columns: Column[];
  isUnique: boolean;
}

/** A part of the keys of such an index. */
export interface Column {
  /** Its path as the description has it. */
  stored: string;
  /** The properties that lead to it, from `{ $key, $row }`. */
  path: string[];
  shape: Shape;
}

/** An index whose entries the SDK writes. */
export interface ComputedIndex {
  name: string;
  keys: KeySpace;
  version: number;
  keysOf: (row: unknown, key: unknown) => Iterable<unknown>;
}

export class TableStorage {
  readonly name: string;
  readonly version: number;
  readonly keys: KeySpace;
  readonly rowShape: Shape;
  readonly rowCodec: Codec;
  readonly fieldIndexes: FieldIndex[] = [];
  readonly computedIndexes: ComputedIndex[] = [];
  readonly access: RowAccess;
  /** Who may read the stream of its changes, if it has one. */
  changeReaders: Callers | undefined;
  #fastestPut: RowAccess["put"];
  #recordedPut: RowAccess["put"];
  readonly #convert: ((version: number, row: Uint8Array) => unknown) | undefined;

  constructor(
    name: string,
    shapes: { key: Shape; row: Shape },
    version: number,
    convert: ((version: number, row: Uint8Array) => unknown) | undefined,
  ) {
    this.name = name;
    this.version = version;
    this.keys = new KeySpace(name, shapes.key, `a key of the table "${name}"`);
    this.rowShape = shapes.row;
    this.rowCodec = engine.codec(shapes.row, `a row of the table "${name}"`);
    this.#convert = convert;
    const { prefix, codec } = this.keys;
    const layout = { prefix, keys: codec, rows: this.rowCodec, version };
    const { get, put } = engine.accelerate(layout, { get: this.#get, put: this.#put });
    this.access = this.keys.isNullable
      ? { get: (key) => get(this.keys.defined(key)), put: (key, row) => put(this.keys.defined(key), row) }
      : { get, put };
    this.#fastestPut = this.access.put;
    this.#recordedPut = journal.recording(prefix, codec, this.access.put);
    journal.addTable(prefix, this);
  }

  addComputedIndex(index: ComputedIndex): void {
    this.computedIndexes.push(index);
    this.#fastestPut = this.#put;
    this.#recordedPut = this.#put;
    this.access.put = this.#put;
  }

  setAccelerated(isOn: boolean): void {
    this.access.put = isOn ? this.#fastestPut : this.#recordedPut;
  }

  readonly #get = (key: unknown): unknown => {
    const bytes = this.read(this.keys.encode(key));
    return bytes === undefined ? undefined : this.decodeRow(bytes);
  };

  readonly #put = (key: unknown, row: unknown): void => {
    this.write(this.keys.encode(key), row, engine.put);
  };

  decodeKey(key: Key): unknown {
    return engine.decodeKey(this.keys.codec, key.slice(this.keys.prefix.length));
  }

  encodeRow(row: unknown): Uint8Array {
    const bytes = engine.encodeRow(this.rowCodec, row, this.version);
    if (bytes.length <= MAX_VALUE_BYTES) return bytes;
    const size = `takes ${bytes.length} bytes as stored, and the limit is ${MAX_VALUE_BYTES}`;
    throw new RangeError(`a row of the table "${this.name}" ${size}: split it`);
  }

  decodeRow(bytes: Uint8Array): unknown {
    const version = bytes[0] ?? 0;
    if (version === this.version) return engine.decodeRow(this.rowCodec, bytes, 1);
    if (this.#convert && version > 0 && version < this.version) {
      const row = this.#convert(version, bytes);
      checkReturned(this, row, "convert");
      return row;
    }
    throw new TypeError(`a row of the table "${this.name}" has version ${version}, which this service cannot read`);
  }

  /** Callers choose the keys that are looked up, so one that is too long is just missing. */
  read(key: Key): Uint8Array | undefined {
    return key.length > MAX_KEY_BYTES ? undefined : engine.get(key);
  }

  /** Writes a row through `put`, which says whether it has, and updates the computed indexes. */
  write(key: Key, row: unknown, put: (key: Key, bytes: Uint8Array) => unknown): boolean {
    checkLength(key, "table", this.name);
    const bytes = this.encodeRow(row);
    if (this.computedIndexes.length === 0) return put(key, bytes) !== false;

    // From the row as it will be read, so that a later deletion finds the same entries.
    const before = this.storedEntries(key, engine.get(key));
    const after = this.#entries(key, bytes, true);
    if (put(key, bytes) === false) return false;
    for (const entry of before) if (!after.has(entry)) engine.delete(entry);
    const lifetime = after.size > 0 ? engine.lifetimeOf(key) : undefined;
    for (const entry of after) putExactly(entry, EMPTY, lifetime);
    return true;
  }

  delete(key: Key): void {
    if (key.length > MAX_KEY_BYTES) return;
    if (this.computedIndexes.length > 0) {
      for (const entry of this.storedEntries(key, engine.get(key))) engine.delete(entry);
    }
    engine.delete(key);
  }

  /** The entry that an index of the host has for a stored row. It lacks the name of the index. */
  fieldEntry(index: FieldIndex, key: Key, bytes: Uint8Array): Key {
    const indexKey = keyInIndex(index, this.decodeKey(key), this.decodeRow(bytes));
    return engine.encodeKey(index.keys.codec, indexKey) + key.slice(this.keys.prefix.length);
  }

  /** The entries that the computed indexes have for a stored row. */
  storedEntries(key: Key, bytes: Uint8Array | undefined): Set<Key> {
    return bytes === undefined || this.computedIndexes.length === 0 ? new Set() : this.#entries(key, bytes, false);
  }

  /** A row that is older than an index can have an entry that is too long, and must still be removable. */
  #entries(key: Key, bytes: Uint8Array, isNew: boolean): Set<Key> {
    const suffix = key.slice(this.keys.prefix.length);
    const rowKey = engine.decodeKey(this.keys.codec, suffix);
    const row = this.decodeRow(bytes);
    const entries = new Set<Key>();
    for (const index of this.computedIndexes) {
      for (const indexKey of index.keysOf(row, rowKey)) {
        const entry = index.keys.prefix + engine.encodeKey(index.keys.codec, indexKey) + suffix;
        if (isNew) checkLength(entry, "index", index.name);
        if (entry.length <= MAX_KEY_BYTES) entries.add(entry);
      }
    }
    return entries;
  }
}

/** The key that a row has in an index on fields. */
export function keyInIndex({ columns }: FieldIndex, $key: unknown, $row: unknown): unknown {
  if (columns.length === 1) return valueOfColumn(columns[0] as Column, $key, $row);
  return columns.map((column) => valueOfColumn(column, $key, $row));
}

function valueOfColumn({ path }: Column, key: unknown, row: unknown): unknown {
  let value = path[0] === "$key" ? key : row;
  for (let at = 1; at < path.length; at++) value = Object(value)[path[at] as string];
  return value;
}

/** Whether rows may share this key even in a unique index. As with NULL in SQL, they may if a field of it is missing. */
export function isExempt({ columns }: FieldIndex, indexKey: unknown): boolean {
  const parts = columns.length === 1 ? [indexKey] : indexKey;
  return (
    Array.isArray(parts) && columns.some(({ shape }, at) => shape.kind === "option" && (parts[at] ?? null) === null)
  );
}

const EMPTY = new Uint8Array();

function checkLength(key: Key, what: string, name: string): void {
  if (key.length <= MAX_KEY_BYTES) return;
  throw new RangeError(`a key of the ${what} "${name}" takes ${key.length} bytes, and the limit is ${MAX_KEY_BYTES}`);
}

export function checkLifetime(lifetime: Lifetime): void {
  if (Number.isSafeInteger("session" in lifetime ? lifetime.session : lifetime.until)) return;
  throw new TypeError("a lifetime is { until } with whole milliseconds, or { session } with the ID of a session");
}

/** Writes a key with exactly this lifetime. In an ephemeral call or a migration, `put` alone may leave another. */
export function putExactly(key: Key, value: Uint8Array, lifetime: Lifetime | undefined): void {
  if (lifetime) {
    engine.putFor(key, value, lifetime);
    return;
  }
  engine.put(key, value);
  if (engine.lifetimeOf(key)) engine.setLifetime(key, undefined);
}
