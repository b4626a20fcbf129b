import type { CallOptions, LiveOptions, QueryOptions } from "../client.js";
import type { Applied } from "../error.js";
import { checkString } from "../json.js";
import type { SessionCallOptions, SessionOptions, SessionState } from "../session.js";
import { type Backend, type BackendSession, decoded, encoded, type Written } from "./backend.js";
import { pack, Reader } from "./bincode.js";

// The variants of the enums in zraft's `src/client/kv_api.rs`.
const COMMAND = { put: 0, delete: 1, compareAndSet: 2 };
const EXPECTED = { absent: 0, value: 1, index: 2 };
const QUERY = { get: 0, range: 1 };
const REPLY = { written: 0, deleted: 1, conflict: 2, entry: 3, entries: 4 };
const OPTION = { none: 0, some: 1 };

/** Maximum number of entries in the answer to one query. */
const MAX_PAGE_ENTRIES = 1_000;

/** A key or a value. A string stands for its UTF-8. */
export type KvBytes = string | Uint8Array;

/** A stored entry. */
export interface KvEntry {
  key: Uint8Array;
  value: Uint8Array;
  /** The log index of its last change. */
  index: number;
  /** The session that it belongs to, if it is ephemeral. */
  session: number | undefined;
}

/** The first entries with a prefix, ordered by key: up to 1,000 entries or about 1 MiB. */
export interface KvPage {
  entries: KvEntry[];
  /** Whether more entries follow. */
  more: boolean;
}

/** The outcome of a compare-and-set: the log index of the change, or the entry that was not as expected. */
export type CompareAndSet = { isDone: true; index: number } | { isDone: false; current: KvEntry | undefined };

interface Target<WriteOptions, ReadOptions> {
  write(command: Uint8Array, options?: WriteOptions): Promise<Written>;
  query(query: Uint8Array, options?: ReadOptions): Promise<Uint8Array>;
}

/** The methods that work both in and outside a session. */
class KvStore<WriteOptions, ReadOptions> {
  readonly #target: Target<WriteOptions, ReadOptions>;

  /** @internal */
  constructor(target: Target<WriteOptions, ReadOptions>) {
    this.#target = target;
  }

  /** Stores a value. Returns the log index of the write. */
  async put(key: KvBytes, value: KvBytes, options?: WriteOptions): Promise<number> {
    const { reply } = await this.#target.write(pack(COMMAND.put, bytesOf(key), bytesOf(value)), options);
    return read(reply, [REPLY.written], "maybe", (reader) => reader.integer());
  }

  /** Removes an entry. Returns whether it existed. */
  async delete(key: KvBytes, options?: WriteOptions): Promise<boolean> {
    const { reply } = await this.#target.write(pack(COMMAND.delete, bytesOf(key)), options);
    return read(reply, [REPLY.deleted], "maybe", (reader) => reader.flag());
  }

  /**
   * Stores `value`, or removes the entry if that is `null`, provided that the entry is as expected. `expected` is the
   * entry's value, the index of its last change, or `null` if the key must not exist.
   */
  async compareAndSet(
    key: KvBytes,
    expected: KvBytes | number | null,
    value: KvBytes | null,
    options?: WriteOptions,
  ): Promise<CompareAndSet> {
    const change = value === null ? [OPTION.none] : [OPTION.some, bytesOf(value)];
    const command = encoded(() => pack(COMMAND.compareAndSet, bytesOf(key), ...condition(expected), ...change));
    const { reply, index } = await this.#target.write(command, options);
    return read(reply, [REPLY.written, REPLY.deleted, REPLY.conflict], "maybe", (reader, variant) => {
      if (variant === REPLY.conflict) return { isDone: false, current: optionalEntry(reader) };
      // Skip the index, or whether the entry existed.
      reader.integer();
      return { isDone: true, index };
    });
  }

  /** Reads an entry. */
  async get(key: KvBytes, options?: ReadOptions): Promise<KvEntry | undefined> {
    return readEntry(await this.#target.query(pack(QUERY.get, bytesOf(key)), options));
  }

  /**
   * Reads up to `limit` entries whose keys begin with `prefix`, ordered by key. More than 1,000 entries or 1 MiB take
   * several queries, and are then not one consistent snapshot.
   */
  async list(prefix: KvBytes, limit = Number.POSITIVE_INFINITY, options?: ReadOptions): Promise<KvEntry[]> {
    const all: KvEntry[] = [];
    for (;;) {
      const query = range(bytesOf(prefix), all.at(-1)?.key, limit - all.length);
      const { entries, more } = readPage(await this.#target.query(query, options));
      all.push(...entries);
      if (!more || all.length >= limit) return all;
    }
  }
}

/** A client for the bundled key-value store. Its writes run exactly once. */
export class Kv extends KvStore<CallOptions, QueryOptions> {
  readonly #backend: Backend;

  /** @internal */
  constructor(backend: Backend) {
    super(backend);
    this.#backend = backend;
  }

  /** Opens a session, which can own ephemeral entries and follow keys. */
  async session(options: SessionOptions = {}): Promise<KvSession> {
    return new KvSession(await this.#backend.session(options));
  }
}

/** A session with the store. An entry written with `ephemeral` ends with it, unless another put takes over the key. */
export class KvSession extends KvStore<SessionCallOptions, never> {
  readonly #session: BackendSession;

  /** @internal */
  constructor(session: BackendSession) {
    super(session);
    this.#session = session;
  }

  get state(): SessionState {
    return this.#session.state;
  }

  /** The `session` of its ephemeral entries. The first write assigns it. */
  get id(): number | undefined {
    return this.#session.id;
  }

  /** Yields an entry, or `undefined` while there is none, now and after each change. */
  async *live(key: KvBytes, options: Pick<LiveOptions, "signal"> = {}): AsyncGenerator<KvEntry | undefined, void> {
    for await (const reply of this.#session.live(pack(QUERY.get, bytesOf(key)), options)) yield readEntry(reply);
  }

  /** Yields the first entries whose keys begin with `prefix`, now and after each change. */
  async *livePrefix(prefix: KvBytes, options: Pick<LiveOptions, "signal"> = {}): AsyncGenerator<KvPage, void> {
    const query = range(bytesOf(prefix), undefined, MAX_PAGE_ENTRIES);
    for await (const reply of this.#session.live(query, options)) yield readPage(reply);
  }

  /** Ends the session and removes its ephemeral entries. */
  close(): void {
    this.#session.close();
  }
}

/** Refuses `undefined` and other types, which must not select the empty key or all keys. */
function bytesOf(given: KvBytes): Uint8Array {
  return encoded(() => {
    if (given instanceof Uint8Array) return given;
    if (typeof given !== "string") throw new TypeError(`expected a string or a Uint8Array, found ${typeof given}`);
    checkString(given);
    return new TextEncoder().encode(given);
  });
}

function condition(expected: KvBytes | number | null): (number | Uint8Array)[] {
  if (expected === null) return [EXPECTED.absent];
  return typeof expected === "number" ? [EXPECTED.index, expected] : [EXPECTED.value, bytesOf(expected)];
}

/** Returns the query for the entries with a prefix that follow the key `after`. */
function range(prefix: Uint8Array, after: Uint8Array | undefined, limit: number): Uint8Array {
  const start = after === undefined ? prefix : Uint8Array.of(...after, 0);
  // The range ends at the smallest key that is greater than every key with the prefix, if there is one.
  const stem = [...prefix];
  while (stem.at(-1) === 255) stem.pop();
  const last = stem.pop();
  const end = last === undefined ? [OPTION.none] : [OPTION.some, Uint8Array.from([...stem, last + 1])];
  return encoded(() => pack(QUERY.range, start, ...end, Math.min(limit, MAX_PAGE_ENTRIES)));
}

function read<T>(
  reply: Uint8Array,
  variants: number[],
  applied: Applied,
  fields: (reader: Reader, variant: number) => T,
): T {
  return decoded(() => {
    const reader = new Reader(reply);
    const value = fields(reader, reader.variant(...variants));
    reader.end();
    return value;
  }, applied);
}

function readEntry(reply: Uint8Array): KvEntry | undefined {
  return read(reply, [REPLY.entry], "no", optionalEntry);
}

function readPage(reply: Uint8Array): KvPage {
  return read(reply, [REPLY.entries], "no", (reader) => {
    const entries: KvEntry[] = [];
    for (let left = reader.integer(); left > 0; left -= 1) entries.push(entry(reader));
    return { entries, more: reader.flag() };
  });
}

function optionalEntry(reader: Reader): KvEntry | undefined {
  return reader.flag() ? entry(reader) : undefined;
}

function entry(reader: Reader): KvEntry {
  return {
    key: reader.bytes(),
    value: reader.bytes(),
    index: reader.integer(),
    session: reader.flag() ? reader.integer() : undefined,
  };
}
