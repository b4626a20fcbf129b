/**
 * The description of a service, in the format of `docs/reference/description.md`.
 *
 * @module
 */

import { engine } from "#engine";
import type { Callers } from "./callers.js";
import { declarations } from "./declarations.js";
import { keyOf, toHex } from "./keys.js";
import type { ExportedFunction } from "./service.js";
import { type Field, integerName, type Shape } from "./shape.js";
import type { TableStorage } from "./storage.js";
import type { TimerKind } from "./timer.js";

export function describe(functions: ExportedFunction[]): object {
  const inRules = functions.map(({ callers }) => typeof callers === "object" && callers.name);
  const streams = declarations.streams.map(({ name, shape, readers }) => {
    return { name, data: dataType(shape, false), readers: describeCallers(readers) };
  });
  return {
    tables: declarations.tables.map(describeTable),
    timers: declarations.timers.map(describeTimer),
    streams: streams.length > 0 ? streams : undefined,
    functions: functions.map(({ name, kind, callers, isEphemeral }) => {
      return { name, kind, callers: describeCallers(callers), ephemeral: isEphemeral };
    }),
    claims: [...declarations.claims].filter((name) => !inRules.includes(name)),
    raw: declarations.isRaw,
    "checks-imports": true,
    migrations: declarations.migrations.size > 0 ? [...declarations.migrations.keys()] : undefined,
  };
}

function describeCallers(callers: Callers): unknown {
  return typeof callers === "string" ? callers : { claim: { name: callers.name, values: callers.allowed } };
}

function describeTable(table: TableStorage): object {
  return {
    name: table.name,
    version: table.version,
    key: dataType(table.keys.shape, true),
    row: dataType(table.rowShape, false),
    indexes: table.fieldIndexes.map(({ name, keys, columns, isUnique }) => {
      return { name, key: dataType(keys.shape, true), fields: columns.map((it) => it.stored), unique: isUnique };
    }),
    "computed-indexes": table.computedIndexes.map(({ name, keys, version }) => {
      return { name, key: dataType(keys.shape, true), version };
    }),
    changes: table.changeReaders && describeCallers(table.changeReaders),
  };
}

function describeTimer({ name, shape, request, webhook }: TimerKind): object {
  if (!request) return { name, data: dataType(shape, webhook !== undefined), webhook };
  const data = { tuple: [dataType(request.state, false), dataType(request.outcome, true)] };
  return { name, data, endpoint: request.endpoint };
}

/** Keys have `plainBytes`, and so do the values that the host writes. */
function dataType(shape: Shape, plainBytes: boolean): unknown {
  const of = (inner: Shape) => dataType(inner, plainBytes);
  switch (shape.kind) {
    case "integer":
      return integerName(shape);
    case "bytes":
      // As the Rust SDK describes a `Vec<u8>`. An upgrade would refuse the change from one form to the other.
      return plainBytes ? "bytes" : { list: "u8" };
    case "option":
      return { option: of(shape.inner) };
    case "list":
      return { list: of(shape.item) };
    case "tuple":
      return { tuple: shape.items.map(of) };
    case "map":
      return { map: [of(shape.key), of(shape.value)] };
    case "record":
      return { record: shape.fields.map((it) => ({ name: it.stored, type: of(it.shape), default: defaultOf(it) })) };
    case "enum":
    case "variant":
      return { variant: shape.cases.map((it) => ({ name: it.stored, type: it.shape && of(it.shape) })) };
    default:
      return shape.kind;
  }
}

function defaultOf(field: Field): string | undefined {
  if (field.default === undefined) return undefined;
  const codec = engine.codec(field.shape, `the default of ${field.property}`);
  return toHex(keyOf(engine.encodeRow(codec, field.default, undefined)));
}
