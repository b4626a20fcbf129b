/**
 * The streams of a cluster in a test. They get the events of a transaction when it commits, and keep them all.
 *
 * @module
 */

import type { Key, Lifetime } from "../engine.js";
import type { TableStorage } from "../storage.js";
import type { Stored } from "./state.js";

/** A call may emit this many bytes. Each event counts {@link EVENT_COST} more. */
export const MAX_EMITTED_BYTES = 4 << 20;
export const EVENT_COST = 16;

/** A table's stream starts again after a call or an upgrade with more bytes of changes than this. */
const MAX_CHANGED_BYTES = 8 << 20;

/** A row as a call has left it. Only a row that expires has a `lifetime`. */
export type Change<K, V> =
  { key: K; row: V; lifetime?: Lifetime; deleted?: never } | { key: K; row?: never; lifetime?: never; deleted: true };

type StoredChange = [key: Key, after: Stored | undefined];

/** @internal */
export class Streams {
  readonly #events = new Map<string, Uint8Array[]>();
  readonly #changes = new Map<TableStorage, StoredChange[]>();
  /** What the open transaction has emitted, what its finished calls have changed, and what the current one has written. */
  readonly #emitted: [stream: string, data: Uint8Array][] = [];
  readonly #changed = new Map<TableStorage, StoredChange[]>();
  readonly #written = new Map<TableStorage, Map<Key, { existed: boolean; after: Stored | undefined }>>();

  events(stream: string): readonly Uint8Array[] {
    return this.#events.get(stream) ?? [];
  }

  changes(table: TableStorage): Change<unknown, unknown>[] {
    return (this.#changes.get(table) ?? []).map(([stored, after]) => {
      const key = table.decodeKey(stored);
      if (after === undefined) return { key, deleted: true };
      return { key, row: table.decodeRow(after.value), ...(after.lifetime && { lifetime: { ...after.lifetime } }) };
    });
  }

  emit(stream: string, data: Uint8Array): void {
    this.#emitted.push([stream, data]);
  }

  recordWrite(table: TableStorage, key: Key, before: Stored | undefined, after: Stored | undefined): void {
    const rows = ensure(this.#written, table, () => new Map());
    rows.set(key, { existed: rows.get(key)?.existed ?? before !== undefined, after });
  }

  /** Adds one change for each row that a call has written. The transaction of an upgrade has several calls. */
  endCall(): void {
    for (const [table, rows] of this.#written) {
      const changes = [...rows]
        .filter(([, { existed, after }]) => existed || after)
        .map(([key, { after }]): StoredChange => [key, after])
        .sort(([one], [other]) => (one < other ? -1 : 1));
      for (const change of changes) ensure(this.#changed, table, () => []).push(change);
    }
    this.#written.clear();
  }

  /** Drops all changes of a table, including those of the open transaction, as a node ends its cursors. */
  restart(table: TableStorage): void {
    for (const byTable of [this.#changes, this.#changed, this.#written]) byTable.delete(table);
  }

  commit(): void {
    for (const [stream, data] of this.#emitted) ensure(this.#events, stream, () => []).push(data);

    this.endCall();
    for (const [table, changes] of this.#changed) {
      const bytes = changes.reduce(
        (sum, [key, after]) => sum + EVENT_COST + key.length + (after?.value.length ?? 0),
        0,
      );
      if (bytes > MAX_CHANGED_BYTES) this.restart(table);
      else for (const change of changes) ensure(this.#changes, table, () => []).push(change);
    }
  }

  /** Follows each transaction, whether it has committed or not. */
  endTransaction(): void {
    this.#emitted.length = 0;
    this.#changed.clear();
    this.#written.clear();
  }
}

function ensure<K, V>(map: Map<K, V>, key: K, create: () => NoInfer<V>): V {
  const value = map.get(key) ?? create();
  map.set(key, value);
  return value;
}
