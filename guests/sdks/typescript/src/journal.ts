/**
 * Records what a call writes while it scans. A scan reads ahead in pages, so without this record the result of a loop
 * that writes would depend on where those pages end.
 *
 * The recording functions replace those of the engine only while a scan is open, so other writes cost nothing more. The
 * limit on a call's writes bounds the record.
 *
 * @module
 */

import { engine } from "#engine";
import type { Codec, Key, KeyRange, Lifetime, RowAccess } from "./engine.js";
import { MAX_KEY_BYTES } from "./limits.js";

/** With more open scans, all writes are recorded. So scans that are never closed do not make writes ever slower. */
const MAX_CONSULTED_SCANS = 8;

/** What decides whether a scan needs the record of a write. */
interface OpenScan {
  /** The keys whose writes can change what the scan yields. */
  range: KeyRange;
  /** The key of the store that the scan has just yielded, or that of the row in an index of the host. */
  position: Key;
  isReversed: boolean;
  /**
   * Only for an index of the host: the rows that were written while the scan was at them. It skips them wherever they
   * have moved.
   */
  visited: Set<Key> | undefined;
}

/** A table whose `put` can bypass `engine.put`. */
interface Accelerated {
  setAccelerated(isOn: boolean): void;
}

const { encodeKey, put, putFor, delete: remove, deleteRange } = engine;

/** The tables by their prefixes. A former table can share one with a current table. The empty prefix has them all. */
const tables = new Map<Key, Accelerated[]>();
const slowed: Accelerated[][] = [];

/** The number of a write, the value that it has replaced, and the previous write of its key. */
interface Write {
  number: number;
  old: Uint8Array | undefined;
  previous: Write | undefined;
}

/** The last write of each key. */
const replaced = new Map<Key, Write>();
let lastRangeDeletion = 0;
const scans: OpenScan[] = [];
/** The open scan, unless there are several. */
let only: OpenScan | undefined;

export const journal = {
  /** The number of recorded writes. */
  writes: 0,

  addTable(prefix: Key, table: Accelerated): void {
    for (const key of [prefix, ""]) tables.set(key, [...(tables.get(key) ?? []), table]);
  },

  /** Adds the recording to a table's accelerated `put`. That takes less fuel than the way through `engine.put`. */
  recording(prefix: Key, keys: Codec, putRow: RowAccess["put"]): RowAccess["put"] {
    return (key, row) => {
      const encoded = prefix + encodeKey(keys, key);
      // Most loops write the row that they have just got. This is what `record` does then, without the call.
      if (encoded === only?.position) only.visited?.add(encoded);
      else record(encoded);
      putRow(key, row);
    };
  },

  /** Begins a scan that depends on the rows of the table with this prefix. */
  open(scan: OpenScan, table: Key): void {
    only = scans.push(scan) === 1 ? scan : undefined;
    if (only) {
      engine.put = recordedPut;
      engine.putFor = recordedPutFor;
      engine.delete = recordedDelete;
      engine.deleteRange = recordedDeleteRange;
    }
    const sharing = tables.get(table);
    if (sharing === undefined || slowed.includes(sharing)) return;
    slowed.push(sharing);
    setAccelerated(sharing, false);
  },

  close(scan: OpenScan): void {
    // Loops end in the opposite order, but iterators need not.
    const last = scans.pop() as OpenScan;
    if (last !== scan) scans[scans.lastIndexOf(scan)] = last;
    only = scans.length === 1 ? scans[0] : undefined;
    if (scans.length > 0) return;

    engine.put = put;
    engine.putFor = putFor;
    engine.delete = remove;
    engine.deleteRange = deleteRange;
    while (slowed.length > 0) setAccelerated(slowed.pop() as Accelerated[], true);
    if (replaced.size > 0) replaced.clear();
  },

  /** The values that a key has had after this many writes, beginning with the current one, unless it is unchanged. */
  valuesSince(key: Key, writes: number): (Uint8Array | undefined)[] | undefined {
    let write = replaced.get(key);
    if ((write?.number ?? 0) <= writes && lastRangeDeletion <= writes) return undefined;

    const values = [engine.get(key)];
    for (; write && write.number > writes; write = write.previous) values.push(write.old);
    return values;
  },
};

function setAccelerated(sharing: Accelerated[], isOn: boolean): void {
  for (let at = 0; at < sharing.length; at++) sharing[at]?.setAccelerated(isOn);
}

/** Precedes each write of a key while a scan is open. */
function record(key: Key): void {
  for (let at = 0; at < scans.length; at++) {
    const scan = scans[at] as OpenScan;
    if (at < MAX_CONSULTED_SCANS && key === scan.position) {
      scan.visited?.add(key);
    } else if (at === MAX_CONSULTED_SCANS || isAhead(key, scan)) {
      remember(key);
      return;
    }
  }
}

/** In an index of the host, any row of the table can be ahead. */
function isAhead(key: Key, { range, position, isReversed, visited }: OpenScan): boolean {
  if (!visited && key < position !== isReversed) return false;
  return key >= range[0] && (range[1] === undefined || key < range[1]);
}

function remember(key: Key): void {
  // The write of a longer key fails with its own error.
  if (key.length > MAX_KEY_BYTES) return;
  replaced.set(key, { number: ++journal.writes, old: engine.get(key), previous: replaced.get(key) });
}

function recordedPut(key: Key, value: Uint8Array): void {
  record(key);
  put(key, value);
}

function recordedPutFor(key: Key, value: Uint8Array, lifetime: Lifetime): boolean {
  record(key);
  return putFor(key, value, lifetime);
}

function recordedDelete(key: Key): void {
  record(key);
  remove(key);
}

function recordedDeleteRange(start: Key, end: Key | undefined): void {
  lastRangeDeletion = ++journal.writes;
  deleteRange(start, end);
}
