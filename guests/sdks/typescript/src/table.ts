import { engine } from "#engine";
import { type Callers, checkCallers } from "./callers.js";
import { declare } from "./declarations.js";
import type { Codec, Key, Lifetime, RowAccess } from "./engine.js";
import { columnOf, type FieldPath, Index, type KeyOfFields } from "./indexes.js";
import { keyOf, rangeOf } from "./keys.js";
import { MAX_KEY_BYTES, MAX_WRITTEN_BYTES, WRITE_COST } from "./limits.js";
import { checkPlainName } from "./names.js";
import { writes } from "./nested.js";
import { type Bounds, KeySpace, type Prefix } from "./ranges.js";
import { checkGiven, checkReplaced, checkReturned, isLenient } from "./row-checks.js";
import { Rows, type Source } from "./rows.js";
import type { Shape } from "./shape.js";
import { checkLifetime, type FieldIndex, keyInIndex, putExactly, TableStorage } from "./storage.js";
import { shapeOf, type Type } from "./type.js";

/** What `clearSome` may delete, in bytes: a quarter of a call's limit, so that a call can work on several tables. */
const MAX_PIECE_BYTES = MAX_WRITTEN_BYTES / 4;
/** Reading this many bytes of a row counts as deleting one. */
const READ_BYTES_PER_BYTE = 16;

/** A row with its key. */
export interface Entry<K, V> {
  key: K;
  row: V;
}

/** The row that already has a key in a unique index. */
export interface Duplicate<K> {
  /** The name of the index. */
  index: string;
  /** The key of that row in its table. */
  key: K;
}

/** A row that an earlier version of its table has written. */
export interface OldRow {
  readonly version: number;
  /** Decodes the row as the type that it had then. */
  read<T>(type: Type<T>): T;
}

export interface TableOptions<K, V> {
  key: Type<K>;
  row: Type<V>;
  /** The version of the rows, from 1 to 255. Raise it for a change that stored rows do not fit, and add `convert`. */
  version?: number;
  /** Turns a row of an older version into the current type. The upgrade passes all rows through it. */
  convert?: NoInfer<(old: OldRow) => V>;
  /**
   * Marks a table of an earlier build. It is no part of the service, and only a migration or a test may use it. If it
   * has the name of a current table, it reads the same rows by their old type.
   */
  former?: boolean;
  /** Gives the table a stream of its changes, with the table's name, and says who may read it. */
  changes?: Callers;
}

/** Declares a table. Its name is part of every stored key, so it must never change. */
export function table<K, V>(name: string, options: TableOptions<K, V>): Table<K, V> {
  const { version = 1, convert, former = false, changes } = options;
  const label = `the table "${name}"`;
  const { tables } = declare(label);
  if (!Number.isInteger(version) || version < 1 || version > 255)
    throw new TypeError(`${label}: versions are 1 to 255`);
  if (version > 1 && !convert && !former)
    throw new TypeError(`${label} has version ${version}, so it needs \`convert\``);
  if (changes !== undefined) {
    checkPlainName("a table with changes", name);
    checkCallers(changes, `${label} must say who may read its changes: changes`);
  }

  const shapes = { key: shapeOf(options.key, `the key of ${label}`), row: shapeOf(options.row, `the row of ${label}`) };
  const storage = new TableStorage(name, shapes, version, convert && converter(label, convert));
  storage.changeReaders = changes;
  if (!former) tables.push(storage);
  return new Table(storage);
}

function converter(label: string, convert: (old: OldRow) => unknown) {
  const codecs = new WeakMap<Shape, Codec>();
  return (version: number, bytes: Uint8Array) =>
    convert({
      version,
      read<T>(type: Type<T>) {
        const shape = shapeOf(type, "read");
        const codec = codecs.get(shape) ?? engine.codec(shape, `an old row of ${label}`);
        codecs.set(shape, codec);
        return engine.decodeRow(codec, bytes, 1) as T;
      },
    });
}

function sourceOf(storage: TableStorage): Source<Entry<unknown, unknown>> {
  const { decodeKey, decodeRow } = engine;
  const { rowCodec, version } = storage;
  const { prefix, codec } = storage.keys;
  const start = prefix.length;
  // This runs for each row, so it calls the engine directly where it can.
  const decode = (key: Key, bytes: Uint8Array) => ({
    key: decodeKey(codec, key.slice(start)),
    row: bytes[0] === version ? decodeRow(rowCodec, bytes, 1) : storage.decodeRow(bytes),
  });
  return { table: prefix, decode };
}

/** Maps keys to rows, in the order of the keys. Every read returns a copy: to change a row, write it. */
export class Table<K, V> {
  readonly #storage: TableStorage;
  readonly #access: RowAccess;
  readonly #keys: KeySpace;
  /** Other tables save the fuel of the checks, since their types refuse these mistakes. */
  readonly #isLenient: boolean;
  readonly #source: Source<Entry<K, V>>;
  readonly #uniqueIndexes: { declared: FieldIndex; index: Index<unknown, K, V> }[] = [];

  /** @internal */
  constructor(storage: TableStorage) {
    this.#storage = storage;
    this.#access = storage.access;
    this.#keys = storage.keys;
    this.#isLenient = isLenient(storage.rowShape);
    this.#source = sourceOf(storage) as Source<Entry<K, V>>;
  }

  /** @internal */
  get storage(): TableStorage {
    return this.#storage;
  }

  get(key: Readonly<K>): V | undefined {
    return this.#access.get(key) as V | undefined;
  }

  has(key: Readonly<K>): boolean {
    return this.#storage.read(this.#keys.encode(key)) !== undefined;
  }

  /** Writes a new row, like `put`, but throws if the key exists. If callers choose the key, check `has` first. */
  insert(key: Readonly<K>, row: V): void {
    const { access, name } = this.#storage;
    // The engine's own `get` finds a missing row with less fuel than `has`.
    if (access.get(key) !== undefined) {
      throw new Error(`the table "${name}" already has a row with this key: use a new key, or \`put\` to replace it`);
    }
    if (this.#isLenient) checkGiven(this.#storage, key, row);
    access.put(key, row);
    writes.count++;
  }

  /**
   * Inserts or replaces a row, and makes it permanent. In an ephemeral call, a new row belongs to the caller's session,
   * and a row of a session stays with it. In a migration, the row keeps its lifetime.
   */
  put(key: Readonly<K>, row: V): void {
    if (this.#isLenient) checkGiven(this.#storage, key, row);
    this.#access.put(key, row);
    writes.count++;
  }

  /** Like `put`, but if another row has the same key in a unique index, it writes nothing and names that row. */
  tryPut(key: Readonly<K>, row: V): Duplicate<K> | undefined {
    const storage = this.#storage;
    const encoded = this.#keys.encode(key);
    // The host indexes the row as it is stored.
    const [storedKey, storedRow] = [storage.decodeKey(encoded), storage.decodeRow(storage.encodeRow(row))];
    for (const { declared, index } of this.#uniqueIndexes) {
      const indexKey = keyInIndex(declared, storedKey, storedRow);
      const other = index.find(indexKey as never);
      if (other && this.#keys.encode(other.key) !== encoded) return { index: declared.name, key: other.key };
    }
    this.put(key, row);
    return undefined;
  }

  /** Writes a row that expires. Returns false, and writes nothing, if that time has passed or that session has ended. */
  putFor(key: Readonly<K>, row: V, lifetime: Lifetime): boolean {
    checkLifetime(lifetime);
    if (this.#isLenient) checkGiven(this.#storage, key, row);
    const isWritten = this.#storage.write(this.#keys.encode(key), row, (at, bytes) =>
      engine.putFor(at, bytes, lifetime),
    );
    if (isWritten) writes.count++;
    return isWritten;
  }

  /**
   * Replaces a row with what `change` returns, and keeps its lifetime. Returns the new row, if there was one. It throws if
   * `change` returns nothing.
   */
  update(key: Readonly<K>, change: (row: V) => V): V | undefined {
    const encoded = this.#keys.encode(key);
    const bytes = this.#storage.read(encoded);
    if (bytes === undefined) return undefined;
    const lifetime = engine.lifetimeOf(encoded);
    const old = this.#storage.decodeRow(bytes) as V;
    const row = change(old);
    if (this.#isLenient || row === undefined) {
      checkReturned(this.#storage, row, "update");
      checkReplaced(this.#storage, bytes, old, row);
    }
    this.#storage.write(encoded, row, (at, changed) => putExactly(at, changed, lifetime));
    writes.count++;
    return row;
  }

  delete(key: Readonly<K>): void {
    this.#storage.delete(this.#keys.encode(key));
    writes.count++;
  }

  /** Deletes a row and returns it. */
  take(key: Readonly<K>): V | undefined {
    const row = this.get(key);
    if (row !== undefined) this.delete(key);
    return row;
  }

  /** The lifetime of a row, unless it is permanent or missing. */
  lifetime(key: Readonly<K>): Lifetime | undefined {
    const encoded = this.#keys.encode(key);
    return encoded.length > MAX_KEY_BYTES ? undefined : engine.lifetimeOf(encoded);
  }

  all(): Rows<Entry<K, V>> {
    return new Rows(this.#source, this.#keys.all());
  }

  /** The rows whose keys begin with `prefix`. For example, `["ann"]` matches the keys `["ann", …]`. */
  prefix(prefix: Prefix<K>): Rows<Entry<K, V>> {
    return new Rows(this.#source, this.#keys.startingWith(prefix));
  }

  range(bounds: Bounds<Readonly<K>>): Rows<Entry<K, V>> {
    return new Rows(this.#source, this.#keys.between(bounds));
  }

  /** Deletes all rows. One call can delete about 200,000 rows and index entries, and fails beyond that. */
  clear(): void {
    for (const { keys } of [...this.#storage.computedIndexes, this.#storage])
      engine.deleteRange(...rangeOf(keys.prefix));
    writes.count++;
  }

  /** Deletes up to `limit` rows, or fewer if they are large. Returns true if rows remain for a later call. */
  clearSome(limit: number): boolean {
    if (!(limit >= 0)) throw new TypeError("clearSome needs the number of rows that it may delete");
    const maxBytes = MAX_PIECE_BYTES / (1 + this.#storage.fieldIndexes.length);
    let [rows, bytes] = [0, 0];
    const source = { table: this.#keys.prefix, decode: (key: Key, row: Uint8Array) => ({ key, row }) };
    for (const { key, row } of new Rows(source, this.#keys.all())) {
      const deleted = [...this.#storage.storedEntries(key, row), key];
      bytes += deleted.reduce((sum, it) => sum + WRITE_COST + it.length, row.length / READ_BYTES_PER_BYTE);
      if (rows > 0 && (rows >= limit || bytes > maxBytes)) return true;
      for (const it of deleted) engine.delete(it);
      writes.count++;
      rows++;
    }
    return false;
  }

  /** Decodes a key of the store, such as one that `onSessionEnded` receives, if it belongs to this table. */
  keyOf(storeKey: Uint8Array): K | undefined {
    const key = keyOf(storeKey);
    return key.startsWith(this.#keys.prefix) ? (this.#storage.decodeKey(key) as K) : undefined;
  }

  /**
   * Declares an index on fields, which the cluster keeps up to date. Tables and indexes share one set of names. If it is
   * `unique`, a call fails that gives two rows the same key in it, unless one of the fields is `null`.
   */
  index<const Paths extends readonly [FieldPath<K, V>, ...FieldPath<K, V>[]]>(
    name: string,
    fields: Paths,
    { unique = false }: { unique?: boolean } = {},
  ): Index<KeyOfFields<K, V, Paths>, K, V> {
    const label = `the index "${name}"`;
    declare(label);
    if (!Array.isArray(fields) || fields.length === 0) throw new TypeError(`${label} needs a list of fields`);
    const columns = fields.map((field) => columnOf(this.#storage, field, label));
    const items = columns.map((column) => column.shape);
    const keys = new KeySpace(
      name,
      items.length === 1 && items[0] ? items[0] : { kind: "tuple", items },
      `a key of ${label}`,
    );
    const declared = { name, keys, columns, isUnique: unique };
    this.#storage.fieldIndexes.push(declared);
    if (unique) this.#uniqueIndexes.push({ declared, index: new Index(this.#storage, declared) });
    return new Index(this.#storage, declared);
  }

  /**
   * Declares an index in which each row has the keys that `keysOf` returns. Raise its `version` whenever that function
   * changes, so that the upgrade rebuilds it.
   */
  computedIndex<I>(
    name: string,
    { key, version = 1 }: { key: Type<I>; version?: number },
    keysOf: NoInfer<(row: V, key: K) => readonly I[]>,
  ): Index<I, K, V> {
    const label = `the index "${name}"`;
    declare(label);
    const checkedKeysOf = (row: unknown, rowKey: unknown) => {
      const indexKeys = keysOf(row as V, rowKey as K);
      // A string would be indexed by its characters.
      if (Array.isArray(indexKeys)) return indexKeys;
      throw new TypeError(`the function of ${label} must return an array of keys`);
    };
    const keys = new KeySpace(name, shapeOf(key, `the key of ${label}`), `a key of ${label}`);
    const index = { name, keys, version, keysOf: checkedKeysOf };
    this.#storage.addComputedIndex(index);
    return new Index(this.#storage, index);
  }
}
