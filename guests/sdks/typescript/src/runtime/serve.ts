/**
 * Connects a service to the engine. All that can be done while loading is done then, since every call would repeat it.
 *
 * @module
 */

import { declarations, type MigrationStep } from "../declarations.js";
import { describe } from "../description.js";
import { Failure } from "../failure.js";
import { interfaceOf } from "../interface.js";
import { keyOf } from "../keys.js";
import {
  type ExportedFunction,
  functionsOf,
  outcomeShape,
  runFunction,
  runMigration,
  runSessionEnded,
  runTimer,
} from "../service.js";
import { inspect } from "./inspect.js";
import { engine, type Handlers } from "./native.js";

/** Begins the argument of a named migration. The name, a zero and the operator's data follow. */
const MIGRATION_PREFIX = "\0zraft:migration\0";

/** With these before a name, `convert` gets the keys of a table or the data of timers, and only has to read them. */
const KEYS_PREFIX = "\0zraft:keys\0";
const TIMERS_PREFIX = "\0zraft:timers\0";

export function serve(module: object): void {
  const functions = functionsOf(module);
  functions.forEach(offer);
  const { name, docs } = engine.build;
  const handlers: Partial<Handlers> = {
    functions: () => JSON.stringify({ package: `my:${name}`, functions: interfaceOf(module, functions, docs) }),
    // The description cannot say which integers must fit a number.
    describe: () => JSON.stringify(describe(functions)),
    convert,
    indexKeys,
  };
  if (declarations.timers.length > 0 || declarations.sessionEnded) {
    handlers.timer = runTimer;
    handlers.sessionEnded = runSessionEnded;
  }
  if (declarations.unnamedMigration || declarations.migrations.size > 0) handlers.migrate = migrate;
  Object.assign(engine.handlers, handlers);
  declarations.isClosed = true;
}

function offer(called: ExportedFunction): void {
  const { exported, returns, errors } = called;
  const args = engine.codec(called.args, `the arguments of ${exported}`);
  const shape = errors ? outcomeShape(called) : returns;
  const result = shape && engine.codec(shape, `the result of ${exported}`);
  engine.offer(called.name, args, result, (given) => {
    const outcome = runFunction(called, given);
    return errors ? outcome : outcome.value;
  });
}

function convert(name: string, bytes: Uint8Array): Uint8Array {
  if (name.startsWith(KEYS_PREFIX)) {
    const table = named(declarations.tables, "table", name.slice(KEYS_PREFIX.length));
    engine.decodeKey(table.keys.codec, keyOf(bytes));
    return new Uint8Array();
  }
  if (name.startsWith(TIMERS_PREFIX)) {
    named(declarations.timers, "timer", name.slice(TIMERS_PREFIX.length)).decode(bytes);
    return new Uint8Array();
  }

  const table = named(declarations.tables, "table", name);
  return table.encodeRow(table.decodeRow(bytes));
}

function indexKeys(name: string, key: string, row: Uint8Array): string[] {
  for (const table of declarations.tables) {
    const index = table.computedIndexes.find((it) => it.name === name);
    if (index === undefined) continue;
    const keys = index.keysOf(table.decodeRow(row), engine.decodeKey(table.keys.codec, key));
    return Array.from(keys, (indexKey) => engine.encodeKey(index.keys.codec, indexKey));
  }
  throw new Error(`the service has no computed index "${name}"`);
}

function migrate(argument: Uint8Array, progress: Uint8Array | undefined) {
  const [step, data] = requestedMigration(argument);
  const next = runMigration(step, progress && engine.decodeText(progress, false), data);
  if (next instanceof Failure) return { error: inspect(next.error) };
  return next === undefined ? {} : { progress: engine.encodeText(next) };
}

function requestedMigration(argument: Uint8Array): [step: MigrationStep, data: Uint8Array] {
  if (declarations.unnamedMigration) return [declarations.unnamedMigration, argument];
  for (const [name, step] of declarations.migrations) {
    const head = engine.encodeText(`${MIGRATION_PREFIX}${name}\0`);
    if (head.every((byte, at) => argument[at] === byte)) return [step, argument.slice(head.length)];
  }
  throw new Error("the node has asked for a migration that the service does not have");
}

function named<T extends { name: string }>(items: T[], what: string, name: string): T {
  const item = items.find((it) => it.name === name);
  if (item === undefined) throw new Error(`the service has no ${what} "${name}"`);
  return item;
}
