/**
 * The types of keys, rows, arguments and results.
 *
 * @module
 */

import { checkDistinct, kebabCase, pascalCase, snakeCase } from "./names.js";
import type { Case, Shape } from "./shape.js";
import { type AnyType, type Fields, type Infer, type Json, type ObjectOf, shapeOf, Type } from "./type.js";

function integer<T extends number | bigint>(bits: number, isSigned: boolean, isBigint = false): Type<T> {
  return new Type({ kind: "integer", bits, isSigned, isBigint });
}

export const bool = new Type<boolean>({ kind: "bool" });
export const string = new Type<string>({ kind: "string" });
/** A string of one code point. */
export const char = new Type<string>({ kind: "char" });
export const bytes = new Type<Uint8Array>({ kind: "bytes" });
export const f32 = new Type<number>({ kind: "f32" });
export const f64 = new Type<number>({ kind: "f64" });

/** An `s64` as a number. A value beyond 2^53 - 1 fails the call, where a number would round it. */
export const int = integer<number>(64, true);
/** A `u64` as a number, for IDs and times. A value beyond 2^53 - 1 fails the call. */
export const uint = integer<number>(64, false);
export const u8 = integer<number>(8, false);
export const u16 = integer<number>(16, false);
export const u32 = integer<number>(32, false);
export const u64 = integer<bigint>(64, false, true);
/** Only in keys and rows. */
export const u128 = integer<bigint>(128, false, true);
export const s8 = integer<number>(8, true);
export const s16 = integer<number>(16, true);
export const s32 = integer<number>(32, true);
export const s64 = integer<bigint>(64, true, true);
/** Only in keys and rows. */
export const s128 = integer<bigint>(128, true, true);

/** `null`, such as the row of a table that is a set of keys. Only in keys and rows. */
export const unit = new Type<null>({ kind: "unit" });

/** Any plain data, as in JSON. Neither indexes nor upgrades look inside it. Only in rows. */
export function json<T = Json>(): Type<T> {
  return new Type({ kind: "any" });
}

/** A value or `null`. As a field or an argument, it can be left out. */
export function option<T>(type: Type<T>): Type<T | null> {
  const inner = shapeOf(type, "t.option");
  if (["option", "unit", "any"].includes(inner.kind)) {
    throw new TypeError("t.option needs a type that cannot be null itself: wrap it in a record or a variant");
  }
  return new Type({ kind: "option", inner });
}

export function list<T>(item: Type<T>): Type<T[]> {
  return new Type({ kind: "list", item: shapeOf(item, "t.list") });
}

export function tuple<Items extends [AnyType, ...AnyType[]]>(
  ...items: Items
): Type<{ [At in keyof Items]: Infer<Items[At]> }> {
  return new Type({ kind: "tuple", items: items.map((item) => shapeOf(item, "t.tuple")) });
}

/** A `Map`. It is stored in the order of its keys. Clients see a list of pairs. */
export function map<K, V>(key: Type<K>, value: Type<V>): Type<Map<K, V>> {
  return new Type({ kind: "map", key: shapeOf(key, "t.map"), value: shapeOf(value, "t.map") });
}

/** An object with these fields. Its other properties are not stored. */
export function record<F extends Fields>(types: F): Type<ObjectOf<F>> {
  const fields = Object.entries(types).map(([property, type]) => {
    const shape = shapeOf(type, `the field ${property}`);
    return { property, stored: snakeCase(property), shape, ...type.asField };
  });
  checkNames("fields", fields, (field) => field.property);
  return new Type({ kind: "record", fields });
}

/** Other names for cases in rows. By default, `"in-stock"` is stored as `InStock`. */
export interface CaseOptions<Tag extends string> {
  storedAs?: { [Name in Tag]?: string };
}

/** One of these strings. As a key, it sorts in this order. */
function enumeration<const Tag extends string>(tags: readonly Tag[], options?: CaseOptions<NoInfer<Tag>>): Type<Tag> {
  const untyped = tags.map((tag) => [tag, undefined] as const);
  return new Type({ kind: "enum", cases: cases(untyped, options) });
}

export { enumeration as enum };

type VariantOf<Cases> = {
  [Tag in keyof Cases]: Cases[Tag] extends AnyType ? { tag: Tag; value: Infer<Cases[Tag]> } : { tag: Tag };
}[keyof Cases];

/** One of these cases, as `{ tag, value }`. A case whose type is `null` has no value. */
export function variant<Cases extends Record<string, AnyType | null>>(
  types: Cases,
  options?: CaseOptions<keyof Cases & string>,
): Type<VariantOf<Cases>> {
  const typed = Object.entries(types).map(
    ([tag, type]) => [tag, type === null ? undefined : shapeOf(type, `the case ${tag}`)] as const,
  );
  return new Type({ kind: "variant", cases: cases(typed, options) });
}

function cases(shapes: (readonly [string, Shape | undefined])[], options?: CaseOptions<string>): Case[] {
  const stored = new Map(Object.entries(options?.storedAs ?? {}));
  const all = shapes.map(([tag, shape]) => ({ tag, stored: stored.get(tag) ?? pascalCase(tag), shape }));
  checkNames("cases", all, (it) => it.tag);
  return all;
}

function checkNames<Member extends { stored: string }>(what: string, all: Member[], nameOf: (it: Member) => string) {
  checkDistinct(what, all.map(nameOf).map(kebabCase));
  checkDistinct(
    what,
    all.map((member) => member.stored),
  );
}
