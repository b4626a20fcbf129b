import { engine } from "#engine";
import { cursorAt, keyIn } from "./cursor.js";
import type { Key, KeyRange, RawEntry } from "./engine.js";
import { fail } from "./failure.js";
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

/** @internal What a {@link Rows} reads. */
export interface Source<Item> extends Span {
  /** The index of the host that is read in place of the store. */
  hostIndex?: { name: string; prefix: Key } | undefined;
  /** Turns an entry of a computed index into one with its row, or drops it. */
  resolve?: ((entry: RawEntry) => RawEntry | undefined) | undefined;
  decode: (key: Key, value: Uint8Array) => Item;
  isReversed?: boolean;
}

/**
 * Rows in the order of a table or an index. They are read as they are needed. It is unspecified whether a loop sees the
 * changes that it makes to later rows.
 */
export class Rows<Item> implements Iterable<Item> {
  readonly #source: Source<Item>;

  /** @internal */
  constructor(source: Source<Item>) {
    this.#source = source;
  }

  *[Symbol.iterator](): Iterator<Item> {
    for (const [key, value] of this.#entries(this.#source.range, FIRST_READ)) yield this.#source.decode(key, value);
  }

  /** The same rows in the opposite order. */
  reverse(): Rows<Item> {
    return new Rows({ ...this.#source, isReversed: !this.#source.isReversed });
  }

  /** Converts each item when it is read. */
  map<Converted>(convert: (item: Item) => Converted): Rows<Converted> {
    const { decode } = this.#source;
    return new Rows({ ...this.#source, decode: (key, value) => convert(decode(key, value)) });
  }

  first(): Item | undefined {
    return this.take(1)[0];
  }

  /** The first `count` items. */
  take(count: number): Item[] {
    const items: Item[] = [];
    if (!(count >= 1)) return items;
    for (const [key, value] of this.#entries(this.#source.range, Math.min(Math.floor(count), LARGEST_READ))) {
      if (items.push(this.#source.decode(key, value)) + 1 > count) break;
    }
    return items;
  }

  toArray(): Item[] {
    return this.take(Number.POSITIVE_INFINITY);
  }

  /** The number of rows. It reads them all. */
  count(): number {
    let count = 0;
    for (const _ of this.#entries(this.#source.range, LARGEST_READ)) count++;
    return count;
  }

  /**
   * The items after a cursor, or the first ones. A page has up to `limit` items, at least 1 and at most 1,000, and ends
   * early once its rows take 1 MiB. A cursor stays valid when its row is deleted, and never leads outside these rows.
   *
   * @throws a `Failure` with a string, if the cursor is not from these rows in this order
   */
  page(cursor: string | null | undefined, limit: number): Page<Item> {
    const { prefix, isReversed = false, decode } = this.#source;
    const count = Math.min(Math.max(Math.floor(limit) || 1, 1), MAX_PAGE_ITEMS);
    const range = cursor === null || cursor === undefined ? this.#source.range : this.#rangeAfter(cursor);
    const items: Item[] = [];
    let bytes = 0;
    let last = "";
    // One more entry shows whether this is the last page.
    for (const [key, value] of this.#entries(range, count + 1)) {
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

  *#entries([first, last]: KeyRange, firstRead: number): Generator<RawEntry> {
    const { hostIndex, resolve, isReversed = false } = this.#source;
    // The host's indexes have keys without a name. It refuses longer ends, and no key sorts between one and its start.
    const name = hostIndex?.prefix ?? "";
    // Nothing follows the largest key.
    if (!first.startsWith(name)) return;
    const forHost = (key: Key) => key.slice(name.length, this.#maxKeyBytes + 1);
    let range: KeyRange | undefined = [forHost(first), last?.startsWith(name) ? forHost(last) : undefined];
    if (range[1] !== undefined && range[0] >= range[1]) return;
    for (let limit = firstRead; range !== undefined; limit = Math.min(limit * 4, LARGEST_READ)) {
      const page = engine.scan(hostIndex?.name, range[0], range[1], isReversed, limit);
      range = page[1];
      for (const entry of page[0]) {
        const found = resolve ? resolve(entry) : hostIndex ? ([name + entry[0], entry[1]] as const) : entry;
        if (found) yield found;
      }
    }
  }
}
