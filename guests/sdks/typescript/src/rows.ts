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

/** @internal An index that the host keeps. Its ranges and cursors begin with `prefix`, but its entries do not. */
export interface HostIndex {
  name: string;
  prefix: Key;
  /** The keys of its table. */
  rows: KeyRange;
  rowKeyOf(entry: Key): Key;
  entryOf(rowKey: Key, row: Uint8Array): Key;
}

/** @internal How {@link Rows} are read. All scans of a table or an index share it. */
export interface Source<Item> {
  /** The prefix of the table that has the rows. It is empty for the whole store. */
  table: Key;
  /** The index that is read in place of the store. */
  hostIndex?: HostIndex | undefined;
  /** Makes its row the value of an entry of a computed index. Returns false to drop the entry. */
  resolve?: ((entry: RawEntry) => boolean) | undefined;
  decode: (key: Key, value: Uint8Array) => Item;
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
  readonly #span: Span;
  readonly #isReversed: boolean;

  /** @internal */
  constructor(source: Source<Item>, span: Span, isReversed = false) {
    this.#source = source;
    this.#span = span;
    this.#isReversed = isReversed;
  }

  [Symbol.iterator](): Iterator<Item> {
    return this.#scan(this.#span.range, FIRST_READ, this.#source.decode, true);
  }

  /** The same rows in the opposite order. */
  reverse(): Rows<Item> {
    return new Rows(this.#source, this.#span, !this.#isReversed);
  }

  /** Converts each item when it is read. */
  map<Converted>(convert: (item: Item) => Converted): Rows<Converted> {
    const { table, hostIndex, resolve, decode: decodeItem } = this.#source;
    const decode = (key: Key, value: Uint8Array) => convert(decodeItem(key, value));
    return new Rows({ table, hostIndex, resolve, decode, isMapped: true }, this.#span, this.#isReversed);
  }

  first(): Item | undefined {
    return this.take(1)[0];
  }

  /** The first `count` items. */
  take(count: number): Item[] {
    const items: Item[] = [];
    if (!(count >= 1)) return items;
    const { decode, isMapped } = this.#source;
    for (const item of this.#scan(this.#span.range, Math.min(Math.floor(count), LARGEST_READ), decode, isMapped)) {
      if (items.push(item) + 1 > count) break;
    }
    return items;
  }

  toArray(): Item[] {
    return this.take(Number.POSITIVE_INFINITY);
  }

  /** The number of rows. It reads them all. */
  count(): number {
    const { hostIndex, resolve } = this.#source;
    let count = 0;
    for (let range = this.#forHost(this.#span.range); range !== undefined;) {
      const page = engine.scan(hostIndex?.name, range[0], range[1], this.#isReversed, LARGEST_READ);
      count += (resolve ? page[0].filter(resolve) : page[0]).length;
      range = page[1];
    }
    return count;
  }

  /**
   * The items after a cursor, or the first ones. A page has up to `limit` items, at least 1 and at most 1,000, and ends
   * early once its rows take 1 MiB. A cursor stays valid when its row is deleted, and never leads outside these rows.
   *
   * @throws a `Failure` with a string, if the cursor is not from these rows in this order
   */
  page(cursor: string | null | undefined, limit: number): Page<Item> {
    const { hostIndex, decode, isMapped } = this.#source;
    const count = Math.min(Math.max(Math.floor(limit) || 1, 1), MAX_PAGE_ITEMS);
    const range = cursor === null || cursor === undefined ? this.#span.range : this.#rangeAfter(cursor);
    const items: Item[] = [];
    let bytes = 0;
    let last = "";
    // One more entry shows whether this is the last page.
    for (const { 0: key, 1: value } of this.#scan(range, count + 1, (key, value): RawEntry => [key, value], isMapped)) {
      if (items.length === count || bytes >= FULL_PAGE_BYTES)
        return { items, next: cursorAt((hostIndex?.prefix ?? "") + last, this.#span.prefix, this.#isReversed) };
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
    const { prefix, range } = this.#span;
    const isReversed = this.#isReversed;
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
    const { table, hostIndex, resolve } = this.#source;
    const isReversed = this.#isReversed;
    let range = this.#forHost(bounds);
    if (range === undefined) return;

    const { writes } = journal;
    const visited = mayWrite && hostIndex ? new Set<Key>() : undefined;
    const scan = mayWrite && { range: hostIndex?.rows ?? range, position: "", isReversed, visited };
    if (scan) journal.open(scan, table);
    try {
      for (let limit = firstRead; ; limit = Math.min(limit * 4, LARGEST_READ)) {
        const page = engine.scan(hostIndex?.name, range[0], range[1], isReversed, limit);
        // A row that is written within this page cannot have a second entry in it.
        const skipped = visited?.size ? visited : undefined;
        // An array pattern would take much more fuel.
        for (const entry of page[0]) {
          if (scan) {
            if (hostIndex) {
              scan.position = hostIndex.rowKeyOf(entry[0]);
              if (skipped?.has(scan.position)) continue;
            } else {
              scan.position = entry[0];
            }
            if (journal.writes > writes && !this.#refresh(entry, scan.position, writes)) continue;
          }
          if (!resolve || resolve(entry)) yield make(entry[0], entry[1]);
        }
        range = page[1];
        if (range === undefined) return;
      }
    } finally {
      if (scan) journal.close(scan);
    }
  }

  /** Returns the range as the host takes it, unless it is empty. */
  #forHost(bounds: KeyRange): KeyRange | undefined {
    // The host's indexes have keys without a name. It refuses longer ends, and no key sorts between one and its start.
    const name = this.#source.hostIndex?.prefix ?? "";
    const maxLength = name.length + MAX_KEY_BYTES + 1;
    // Nothing follows the largest key.
    if (!bounds[0].startsWith(name)) return undefined;

    const start = bounds[0].slice(name.length, maxLength);
    const end = bounds[1]?.startsWith(name) ? bounds[1].slice(name.length, maxLength) : undefined;
    return end === undefined || start < end ? [start, end] : undefined;
  }

  /** Gives an entry the current value of `key`, if it has existed ever since the scan began after this many writes. */
  #refresh(entry: RawEntry, key: Key, writes: number): boolean {
    const values = journal.valuesSince(key, writes);
    if (values === undefined) return true;

    const { hostIndex } = this.#source;
    for (let at = values.length - 1; at >= 0; at--) {
      const value = values[at];
      if (value === undefined || (hostIndex && hostIndex.entryOf(key, value) !== entry[0])) return false;
      entry[1] = value;
    }
    return true;
  }
}
