/**
 * The functions of a service with their types, in the JSON of the host's `Interface`.
 *
 * @module
 */

import { kebabCase } from "./names.js";
import type { ExportedFunction } from "./service.js";
import { integerName, type Shape } from "./shape.js";
import { Type } from "./type.js";

/** A type that the module exports keeps its name in generated clients. `docs` has the comments of the exports. */
export function interfaceOf(module: object, functions: ExportedFunction[], docs: Record<string, string>): object {
  const types = Object.entries(module).filter(([, value]) => value instanceof Type);
  const names = new Map<Shape, string>(types.map(([name, type]) => [type.shape, name]));
  const entries = functions.map(({ name, exported, args, returns, errors }) => {
    const of = (shape: Shape | undefined) => (shape ? typeOf(shape, names, exported) : null);
    const params = args.fields.map((field) => [kebabCase(field.property), of(field.shape)]);
    const result = errors ? { result: { ok: of(returns), err: of(errors) } } : of(returns);
    return [name, { docs: Object.hasOwn(docs, exported) ? docs[exported] : undefined, params, result }];
  });
  return Object.fromEntries(entries);
}

function typeOf(shape: Shape, names: Map<Shape, string>, user: string): unknown {
  const of = (inner: Shape) => typeOf(inner, names, user);
  const exported = names.get(shape);
  const name = exported && kebabCase(exported);
  const unfit = (type: string, advice: string) =>
    new TypeError(`${user} uses ${type}, which calls cannot have: ${advice}`);
  switch (shape.kind) {
    case "integer":
      if (shape.bits > 64) throw unfit(`t.${integerName(shape)}`, "pass it as a string");
      return integerName(shape);
    case "unit":
      throw unfit("t.unit", "leave it out");
    case "any":
      throw unfit("t.json()", "declare its type, or pass it as a string");
    case "bytes":
      return { list: "u8" };
    case "option":
      return { option: of(shape.inner) };
    case "list":
      return { list: of(shape.item) };
    case "tuple":
      return { tuple: shape.items.map(of) };
    case "map":
      return { list: { tuple: [of(shape.key), of(shape.value)] } };
    case "record":
      if (shape.fields.length === 0) throw unfit("a record without fields", "leave it out");
      return { record: { name, fields: shape.fields.map((it) => [kebabCase(it.property), of(it.shape)]) } };
    case "enum":
      return { enum: { name, cases: shape.cases.map((it) => kebabCase(it.tag)) } };
    case "variant":
      return { variant: { name, cases: shape.cases.map((it) => [kebabCase(it.tag), it.shape ? of(it.shape) : null]) } };
    default:
      return shape.kind;
  }
}
