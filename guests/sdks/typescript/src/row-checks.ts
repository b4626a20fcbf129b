/**
 * Finds the mistakes that would replace a row in silence. Most types refuse a missing result or a promise by themselves,
 * but some would store it as `null`.
 *
 * @module
 */

import { Failure } from "./failure.js";
import { keyOf } from "./keys.js";
import type { Shape } from "./shape.js";
import type { TableStorage } from "./storage.js";

/** Whether `undefined`, or an object without any of the fields, passes for a value of this type. */
export function isLenient(shape: Shape): boolean {
  return shape.kind === "record" ? shape.fields.every((field) => isNullable(field.shape)) : isNullable(shape);
}

/** Throws unless the function of `update` or `convert` has returned a row. */
export function checkReturned(storage: TableStorage, row: unknown, method: "update" | "convert"): void {
  checkIsData(storage, row);
  if (row !== undefined || storage.rowShape.kind === "unit") return;
  const advice = isNullable(storage.rowShape) ? "return the new row, or null to store null" : "return the new row";
  throw new TypeError(`the function of \`${method}\` has returned no row for the table "${storage.name}": ${advice}`);
}

/** Checks a row that is about to be written. `undefined` can be an optional value, so it is not refused. */
export function checkGiven(storage: TableStorage, key: unknown, row: unknown): void {
  checkIsData(storage, row);
  if (row !== undefined || !isNullable(storage.rowShape) || (storage.access.get(key) ?? null) === null) return;
  console.warn(`undefined replaces a row of the table "${storage.name}" with null: if you intend that, pass null`);
}

/** Warns of an `update` such as `(doc) => doc.views++`, whose result `t.json()` takes for the new row. */
export function checkReplaced(storage: TableStorage, stored: Uint8Array, argument: unknown, row: unknown): void {
  if (storage.rowShape.kind !== "any" || typeof argument !== "object" || typeof row === "object") return;
  if (keyOf(storage.encodeRow(argument)) === keyOf(storage.encodeRow(storage.decodeRow(stored)))) return;
  console.warn(
    `the function of \`update\` has changed a row of the table "${storage.name}", but has returned a ${typeof row}, ` +
      "which replaces that row: return the changed row",
  );
}

function checkIsData({ name }: TableStorage, row: unknown): void {
  if (row instanceof Promise) {
    throw new TypeError(`a row of the table "${name}" is a promise, but calls are synchronous: remove \`async\``);
  }
  if (row instanceof Failure) {
    throw new TypeError(`a row of the table "${name}" is a failure: to fail the call, write \`throw fail(…)\``);
  }
}

function isNullable({ kind }: Shape): boolean {
  return kind === "option" || kind === "any" || kind === "unit";
}
