/**
 * A service as its host sees it: the functions that its module exports, and what it has declared.
 *
 * @module
 */

import { declarations, type MigrationStep } from "./declarations.js";
import { Failure } from "./failure.js";
import { type FunctionDeclaration, functionDeclarations } from "./functions.js";
import { MAX_STREAMS } from "./limits.js";
import { checkDistinct, kebabCase } from "./names.js";
import { warnOfNestedFailure } from "./nested.js";
import type { Shape } from "./shape.js";

export interface ExportedFunction extends FunctionDeclaration {
  /** Its name in the module. */
  exported: string;
  /** Its name in calls. */
  name: string;
}

/** How a call has ended, in the form of {@link outcomeShape}. */
export type Outcome = { tag: "ok" | "err"; value: unknown };

export function functionsOf(module: object): ExportedFunction[] {
  const functions = Object.entries(module).flatMap(([exported, value]) => {
    const declaration = functionDeclarations.get(value);
    if (declaration === undefined) return [];
    declaration.exported = exported;
    return [{ ...declaration, exported, name: kebabCase(exported) }];
  });
  if (functions.length === 0) {
    throw new TypeError("the service exports no function: add one, as in `export const add = command(…)`");
  }
  const indexes = declarations.tables.flatMap((table) => [...table.fieldIndexes, ...table.computedIndexes]);
  const names = (all: { name: string }[]) => all.map((it) => it.name);
  checkDistinct("functions", names(functions));
  checkDistinct("tables or indexes", names([...declarations.tables, ...indexes]));
  checkDistinct("timers, requests or webhooks", names(declarations.timers));
  checkDistinct("tables or streams", names([...declarations.tables, ...declarations.streams]));

  const streams = declarations.streams.length + declarations.tables.filter((table) => table.changeReaders).length;
  if (streams > MAX_STREAMS) {
    throw new RangeError(
      `the service has ${streams} streams, including those of tables, and the limit is ${MAX_STREAMS}`,
    );
  }
  return functions;
}

/** A variant that is encoded as a `result` is. */
export function outcomeShape({ returns, errors }: FunctionDeclaration): Shape {
  const ok = { tag: "ok", stored: "Ok", shape: returns };
  return { kind: "variant", cases: [ok, { tag: "err", stored: "Err", shape: errors }] };
}

/** Runs a function. A failure that it does not declare is an exception like any other. */
export function runFunction({ handler, errors, exported }: ExportedFunction, args: unknown): Outcome {
  let value: unknown;
  try {
    value = handler(args);
  } catch (thrown) {
    if (!(thrown instanceof Failure)) throw thrown;
    value = thrown;
  }
  if (!(value instanceof Failure)) return { tag: "ok", value: finished(value, exported) };
  if (errors) return { tag: "err", value: value.error };
  value.message += ` (${exported} declares no \`errors\`, so its caller cannot get this)`;
  throw value;
}

export function runTimer(name: string, data: Uint8Array): void {
  const slash = name.indexOf("/");
  const kind = declarations.timers.find((it) => it.name === name.slice(0, slash));
  if (!kind) throw new Error(`the service has no kind of timer for "${name}"`);
  finished(kind.run(name.slice(slash + 1), data), `the timer "${kind.name}"`);
}

export function runSessionEnded(session: number, deleted: string[]): void {
  finished(declarations.sessionEnded?.(session, deleted), "onSessionEnded");
}

/** Runs one step of a migration. */
export function runMigration(
  step: MigrationStep,
  progress: string | undefined,
  argument: Uint8Array,
): string | undefined | Failure {
  try {
    const next = finished(step(progress, argument), "the migration") ?? undefined;
    if (next === undefined || typeof next === "string") return next;
    throw new TypeError("a step of a migration returns a string to continue, or nothing at the end");
  } catch (thrown) {
    if (thrown instanceof Failure) return thrown;
    throw thrown;
  }
}

/** Ends a call. Throws if its handler has left its work unfinished, or has returned a failure that nobody would see. */
function finished(result: unknown, handler: string): unknown {
  if (result instanceof Failure) throw result;
  if (result instanceof Promise) {
    throw new TypeError(`${handler} has returned a promise, but calls are synchronous: remove \`async\` and \`await\``);
  }
  warnOfNestedFailure(handler);
  return result;
}
