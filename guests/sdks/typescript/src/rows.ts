import { engine } from "#engine";
import { cursorAt, keyIn } from "./cursor.js";
import type { Key, KeyRange, RawEntry } from "./engine.js";
import { fail } from "./failure.js";
import { journal } from "./journal.js";
import { MAX_KEY_BYTES } from "./limits.js";
import type { Span } from "./ranges.js";

/** The number of keys in the first read. Most loops end early, and a live query watches all that it reads. */
const FIRST_READ = 16;
const LARGEST_READ = 1024;

const MAX_PAGE_ITEMS = 1000;
/** A page ends once its rows take this many bytes as stored, so that it fits into the result of a call. */
const FULL_PAGE_BYTES = 1 << 20;

/** A part of a list. */
export interface Page<Item> {
  items: Item[];
  /** The cursor for the next page, or `null` if this page is the last. */
  next: string | null;
}

/** @internal An index that the host keeps. Its entries begin with `prefix` here, but not on the host. */
export interface HostIndex {
  name: string;
  prefix: Key;
  rowKeyOf(entry: Key): Key;
  entryOf(rowKey: Key, row: Uint8Array): Key;
}

/** @internal What a {@link Rows} reads. */
export interface Source<Item> extends Span {
  /** The prefix of the table that has the rows. It is empty for the whole store. */
  table: Key;
  /** The index that is read in place of the store. */
  hostIndex?: HostIndex | undefined;
  /** Turns an entry of a computed index into one with its row, or drops it. */
  resolve?: ((entry: RawEntry) => RawEntry | undefined) | undefined;
  decode: (key: Key, value: Uint8Array) => Item;
  isReversed?: boolean;
  /** Whether `decode` runs code of the service, which might write. */
  isMapped?: boolean;
}

/**
 * Rows in the order of a table or an index. They are read as they are needed.
 *
 * A loop gets each row as it is at that moment. It skips the keys that its call has added to the table or the index, or
 * removed from it, since the loop began.
 */
export class Rows<Item> implements Iterable<Item> {
  readonly #source: Source<Item>;

  /** @internal */
  constructor(source: Source<Item>) {
    this.#source = source;
  }

  [Symbol.iterator](): Iterator<Item> {
    return this.#scan(this.#source.range, FIRST_READ, this.#source.decode, true);
  }

  /** The same rows in the opposite order. */
  reverse(): Rows<Item> {
    return new Rows({ ...this.#source, isReversed: !this.#source.isReversed });
  }

  /** Converts each item when it is read. */
  map<Converted>(convert: (item: Item) => Converted): Rows<Converted> {
    const { decode } = this.#source;
    return new Rows({ ...this.#source, isMapped: true, decode: (key, value) => convert(decode(key, value)) });
  }

  first(): Item | undefined {
    return this.take(1)[0];
  }

  /** The first `count` items. */
  take(count: number): Item[] {
    const items: Item[] = [];
    if (!(count >= 1)) return items;
    const { range, decode, isMapped } = this.#source;
    for (const item of this.#scan(range, Math.min(Math.floor(count), LARGEST_READ), decode, isMapped)) {
      if (items.push(item) + 1 > count) break;
    }
    return items;
  }

  toArray(): Item[] {
    return this.take(Number.POSITIVE_INFINITY);
  }

  /** The number of rows. It reads them all. */
  count(): number {
    let count = 0;
    for (const _ of this.#scan(this.#source.range, LARGEST_READ, () => {})) count++;
    return count;
  }

  /**
   * The items after a cursor, or the first ones. A page has up to `limit` items, at least 1 and at most 1,000, and ends
   * early once its rows take 1 MiB. A cursor stays valid when its row is deleted, and never leads outside these rows.
   *
   * @throws a `Failure` with a string, if the cursor is not from these rows in this order
   */
  page(cursor: string | null | undefined, limit: number): Page<Item> {
    const { prefix, isReversed = false, decode, isMapped } = this.#source;
    const count = Math.min(Math.max(Math.floor(limit) || 1, 1), MAX_PAGE_ITEMS);
    const range = cursor === null || cursor === undefined ? this.#source.range : this.#rangeAfter(cursor);
    const items: Item[] = [];
    let bytes = 0;
    let last = "";
    // One more entry shows whether this is the last page.
    for (const { key, value } of this.#scan(range, count + 1, (key, value) => ({ key, value }), isMapped)) {
      if (items.length === count || bytes >= FULL_PAGE_BYTES)
        return { items, next: cursorAt(last, prefix, isReversed) };
      items.push(decode(key, value));
      bytes += value.length;
      last = key;
    }
    return { items, next: null };
  }

  /** The longest key that can be found. The host does not count the name of its index. */
  get #maxKeyBytes(): number {
    return MAX_KEY_BYTES + (this.#source.hostIndex?.prefix.length ?? 0);
  }

  #rangeAfter(cursor: string): KeyRange {
    const { prefix, range, isReversed = false } = this.#source;
    const [start, end] = range;
    const key = keyIn(cursor, prefix, isReversed, this.#maxKeyBytes);
    if (key === undefined) {
      throw fail("the cursor is not from this list: pass the one that came with the previous page, or none");
    }
    if (isReversed) return [start, end !== undefined && end < key ? end : key];
    return [key < start ? start : `${key}\0`, end];
  }

  /** `mayWrite` says whether the call can write between two entries. */
  *#scan<T>(
    bounds: KeyRange,
    firstRead: number,
    make: (key: Key, value: Uint8Array) => T,
    mayWrite = false,
  ): Generator<T> {
    // An array pattern would take much more fuel.
    const { 0: first, 1: last } = bounds;
    const { table, hostIndex, resolve, isReversed = false } = this.#source;
    // The host's indexes have keys without a name. It refuses longer ends, and no key sorts between one and its start.
    const name = hostIndex?.prefix ?? "";
    // Nothing follows the largest key.
    if (!first.startsWith(name)) return;
    const forHost = (key: Key) => key.slice(name.length, this.#maxKeyBytes + 1);
    let range: KeyRange | undefined = [forHost(first), last?.startsWith(name) ? forHost(last) : undefined];
    if (range[1] !== undefined && range[0] >= range[1]) return;

    const writes = mayWrite ? journal.open(table) : journal.writes;
    try {
      for (let limit = firstRead; range !== undefined; limit = Math.min(limit * 4, LARGEST_READ)) {
        const page = engine.scan(hostIndex?.name, range[0], range[1], isReversed, limit);
        range = page[1];
        for (const read of page[0]) {
          let entry: RawEntry | undefined = hostIndex ? [name + read[0], read[1]] : read;
          if (journal.writes > writes) entry = this.#afterWrites(entry, writes);
          if (entry && resolve) entry = resolve(entry);
          if (!entry) continue;
          if (mayWrite && !hostIndex) journal.passed = entry[0];
          yield make(entry[0], entry[1]);
        }
      }
    } finally {
      if (mayWrite) journal.close();
    }
  }

  /** Returns an entry with its current value, if it has existed ever since the scan began after this many writes. */
  #afterWrites(entry: RawEntry, writes: number): RawEntry | undefined {
    const { hostIndex } = this.#source;
    const key = hostIndex ? hostIndex.rowKeyOf(entry[0]) : entry[0];
    const values = journal.valuesSince(key, writes);
    if (values === undefined) return entry;

    const current = values.at(-1);
    const hasEntry = (value?: Uint8Array) => value && (!hostIndex || hostIndex.entryOf(key, value) === entry[0]);
    return current && values.every(hasEntry) ? [entry[0], current] : undefined;
  }
}
