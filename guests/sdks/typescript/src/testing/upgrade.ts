/**
 * Upgrades in a test, with the steps of a node in their order.
 *
 * @module
 */

import { isDeepStrictEqual } from "node:util";
import { declarations, type MigrationStep } from "../declarations.js";
import { Failure } from "../failure.js";
import { rangeOf } from "../keys.js";
import { runMigration } from "../service.js";
import type { TableStorage } from "../storage.js";
import { isDeclared, type Piece } from "./call.js";
import { Refusal } from "./refusal.js";
import type { State } from "./state.js";

const MAX_STEPS = 10_000;

/** A migration is stopped once this many steps in a row have repeated their predecessor. */
const MAX_REPEATS = 10;

/** Runs code of the service as a call of the host. */
type Enter = <T>(code: () => T, piece?: Piece) => T;

/** Runs the migrations that are not `done`, and converts older rows. Returns the number of steps. */
export function upgrade(state: State, done: readonly string[], argument: Uint8Array, enter: Enter): number {
  const { tables, migrations, unnamedMigration, isRaw } = declarations;
  const listed = [...migrations.keys()].slice(0, done.length);
  const moved = done.find((name) => !listed.includes(name));
  if (moved !== undefined) {
    throw new Refusal("undeclared", `the migration "${moved}" has run: keep it, and add new ones after it`);
  }

  for (const table of tables) enter(() => rebuildComputedIndexes(state, table));
  const outdated = tables.filter((table) => olderRows(state, table).length > 0);
  const unreadable = outdated.flatMap((table) => table.fieldIndexes.map((index) => index.name));
  let steps = 0;
  for (const [name, step] of migrations) if (!done.includes(name)) steps += runSteps(step, argument, unreadable, enter);
  for (const table of tables) enter(() => convert(state, table));
  // A service without any migration counts as having one of a single step.
  if (migrations.size === 0) steps = unnamedMigration ? runSteps(unnamedMigration, argument, [], enter) : 1;

  const [left] = state.rows.entries().find(([key]) => !isRaw && !isDeclared(key)) ?? [];
  if (left) throw new Refusal("undeclared", `the migration has left rows in the table "${left.split("\0")[0]}"`);
  // Only older rows tell that the version of a table has changed.
  for (const table of outdated) state.streams.restart(table);
  return steps;
}

function runSteps(step: MigrationStep, argument: Uint8Array, unreadableIndexes: string[], enter: Enter): number {
  let progress: string | undefined;
  let previous: Piece | undefined;
  let repeats = 0;
  for (let steps = 1; steps <= MAX_STEPS; steps++) {
    const piece: Piece = { unreadableIndexes, found: [], written: [] };
    const next = enter(() => runMigration(step, progress, argument.slice()), piece);
    if (next instanceof Failure) throw next;
    if (next === undefined) return steps;

    repeats = next === progress && previous && isRepeat(piece, previous) ? repeats + 1 : 0;
    if (repeats === MAX_REPEATS) {
      throw new Refusal("limit", "the migration makes no progress: delete the rows that are done, or return a cursor");
    }
    progress = next;
    previous = piece;
  }
  throw new Refusal("limit", `it takes over ${MAX_STEPS} steps`);
}

function isRepeat(piece: Piece, previous: Piece): boolean {
  const keys = ({ found, written }: Piece) => [found.map(([key]) => key), written];
  return isDeepStrictEqual(piece.found, previous.found) || isDeepStrictEqual(keys(piece), keys(previous));
}

/** Rows that a test has written through a `former` table have no entries yet. */
function rebuildComputedIndexes(state: State, table: TableStorage): void {
  for (const { keys } of table.computedIndexes) {
    for (const [entry] of state.rows.entries(rangeOf(keys.prefix))) state.write(entry, undefined);
  }
  for (const [key, { value, lifetime }] of state.rows.entries(rangeOf(table.keys.prefix))) {
    for (const entry of table.storedEntries(key, value)) state.write(entry, { value: new Uint8Array(), lifetime });
  }
}

function convert(state: State, table: TableStorage): void {
  for (const [key, { value, lifetime }] of olderRows(state, table)) {
    state.write(key, { value: table.encodeRow(table.decodeRow(value)), lifetime });
  }
}

function olderRows(state: State, table: TableStorage) {
  return state.rows.entries(rangeOf(table.keys.prefix)).filter(([, { value }]) => value[0] !== table.version);
}
