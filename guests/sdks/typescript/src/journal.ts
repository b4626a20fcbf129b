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
import type { Key, Lifetime } from "./engine.js";

/** A table whose `put` can bypass `engine.put`. */
interface Accelerated {
  setAccelerated(isOn: boolean): void;
}

const { put, putFor, delete: remove, deleteRange } = engine;

/** The tables by their prefixes. A former table can share one with a current table. The empty prefix has them all. */
const tables = new Map<Key, Accelerated[]>();
const slowed: Accelerated[] = [];

/** For each written key: the number of each write, and the value that it has replaced. */
const replaced = new Map<Key, { write: number; value: Uint8Array | undefined }[]>();
let lastRangeDeletion = 0;
let openScans = 0;

export const journal = {
  /** The number of recorded writes. */
  writes: 0,
  /** The key that a scan of the store has just yielded. That scan needs no record of it. */
  passed: undefined as Key | undefined,

  addTable(prefix: Key, table: Accelerated): void {
    for (const key of [prefix, ""]) tables.set(key, [...(tables.get(key) ?? []), table]);
  },

  /** Begins a scan that depends on the rows with this prefix. Returns the number of writes before it. */
  open(prefix: Key): number {
    if (openScans++ === 0) {
      engine.put = recordedPut;
      engine.putFor = recordedPutFor;
      engine.delete = recordedDelete;
      engine.deleteRange = recordedDeleteRange;
    }
    tables.get(prefix)?.forEach(slowDown);
    return journal.writes;
  },

  close(): void {
    journal.passed = undefined;
    if (--openScans > 0) return;
    engine.put = put;
    engine.putFor = putFor;
    engine.delete = remove;
    engine.deleteRange = deleteRange;
    while (slowed.length > 0) slowed.pop()?.setAccelerated(true);
    if (replaced.size > 0) replaced.clear();
  },

  /** The values that a key has had after this many writes, ending with the current one, unless it is unchanged. */
  valuesSince(key: Key, writes: number): (Uint8Array | undefined)[] | undefined {
    const later = replaced.get(key)?.filter(({ write }) => write > writes);
    if (!later?.length && lastRangeDeletion <= writes) return undefined;
    return [...(later ?? []).map(({ value }) => value), engine.get(key)];
  },
};

function slowDown(table: Accelerated): void {
  if (slowed.includes(table)) return;
  slowed.push(table);
  table.setAccelerated(false);
}

function record(key: Key): void {
  if (openScans === 1 && key === journal.passed) return;
  const write = { write: ++journal.writes, value: engine.get(key) };
  const earlier = replaced.get(key);
  if (earlier) earlier.push(write);
  else replaced.set(key, [write]);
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
