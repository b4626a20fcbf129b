import { MAX_TYPE_DEPTH } from "./limits.js";
import { partsOf, type Shape } from "./shape.js";

/** The TypeScript type of the values of a {@link Type}. */
export type Infer<Of extends AnyType> = Of extends Type<infer T> ? T : never;

// biome-ignore lint/suspicious/noExplicitAny: `Type` is invariant, so no other argument admits all types.
export type AnyType = Type<any>;

/** The values of JSON. */
export type Json = null | boolean | number | string | Json[] | { [name: string]: Json | undefined };

/** The fields of a record, or the parameters of a function. */
export type Fields = Record<string, AnyType>;

/** An object with these fields. Those that are options can be left out. */
export type ObjectOf<F extends Fields> = Flatten<
  { [Name in keyof F as null extends Infer<F[Name]> ? never : Name]: Infer<F[Name]> } & {
    [Name in keyof F as null extends Infer<F[Name]> ? Name : never]?: Infer<F[Name]> | undefined;
  }
>;

type Flatten<T> = { -readonly [Name in keyof T]: T[Name] } & {};

const depths = new WeakMap<Shape, number>();

/** The type of a key, a row, an argument or a result. The functions of `t` create them. */
export class Type<in out T> {
  /** @internal */
  readonly shape: Shape;
  /** @internal What applies if this is the type of a field. */
  readonly asField: { default?: unknown; stored?: string };

  /** @internal */
  constructor(shape: Shape, asField: { default?: unknown; stored?: string } = {}) {
    const depth = partsOf(shape).reduce((deepest, part) => Math.max(deepest, depths.get(part) ?? 0), 0) + 1;
    if (depth > MAX_TYPE_DEPTH) throw new TypeError(`a type is nested deeper than ${MAX_TYPE_DEPTH}`);
    depths.set(shape, depth);
    this.shape = shape;
    this.asField = asField;
  }

  /** For a field of a row: the value of stored rows that lack it. An upgrade can add such a field. */
  default(value: T): Type<T> {
    return new Type(this.shape, { ...this.asField, default: value });
  }

  /** For a field of a row: its name as stored. By default that is its own name in snake_case. */
  storedAs(name: string): Type<T> {
    return new Type(this.shape, { ...this.asField, stored: name });
  }
}

/** Returns the shape of a type. Programs in JavaScript can pass anything, such as a schema of another library. */
export function shapeOf(type: unknown, label: string): Shape {
  if (type instanceof Type) return type.shape;
  throw new TypeError(`${label} needs a type from \`t\`, such as t.string or t.record({ … })`);
}
