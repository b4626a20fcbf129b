/**
 * Types as data. The engine reads this form, so it only ever gains members.
 *
 * @module
 */

export type Shape =
  | { kind: "bool" | "f32" | "f64" | "char" | "string" | "bytes" | "unit" | "any" }
  | IntegerShape
  | { kind: "option"; inner: Shape }
  | { kind: "list"; item: Shape }
  | { kind: "tuple"; items: Shape[] }
  | { kind: "map"; key: Shape; value: Shape }
  | { kind: "record"; fields: Field[] }
  | { kind: "enum" | "variant"; cases: Case[] };

export interface IntegerShape {
  kind: "integer";
  bits: number;
  isSigned: boolean;
  isBigint: boolean;
}

export interface Field {
  property: string;
  /** Its name in rows. */
  stored: string;
  shape: Shape;
  /** Its value in rows that lack it. */
  default?: unknown;
}

export interface Case {
  tag: string;
  /** Its name in rows. */
  stored: string;
  shape?: Shape | undefined;
}

/** The name of an integer type in WIT and in descriptions. */
export function integerName({ bits, isSigned }: IntegerShape): string {
  return `${isSigned ? "s" : "u"}${bits}`;
}

/** The types directly inside a type. */
export function partsOf(shape: Shape): Shape[] {
  switch (shape.kind) {
    case "option":
      return [shape.inner];
    case "list":
      return [shape.item];
    case "tuple":
      return shape.items;
    case "map":
      return [shape.key, shape.value];
    case "record":
      return shape.fields.map((field) => field.shape);
    case "variant":
      return shape.cases.flatMap((it) => it.shape ?? []);
    default:
      return [];
  }
}

/** Whether values of this type can be keys. A key has one byte for a case. */
export function isKeyShape(shape: Shape): boolean {
  if (shape.kind === "enum") return shape.cases.length <= 256;
  return !["f32", "f64", "any", "list", "map", "variant"].includes(shape.kind) && partsOf(shape).every(isKeyShape);
}
