/**
 * Takes values apart for the encodings. It accepts what the native engine accepts, and words errors alike.
 *
 * @module
 */

import type { Case, Field, IntegerShape, Shape } from "../shape.js";

/** A value does not have its type. The path leads to it, as in `.lines[2].count`. */
export class Mismatch extends Error {
  path = "";
}

export function malformed(): Mismatch {
  return new Mismatch("the stored bytes are not of this type");
}

export function expected(what: string, value: unknown): Mismatch {
  return new Mismatch(`expected ${what}, found ${found(value)}`);
}

function found(value: unknown): string {
  if (isNone(value) || typeof value === "number") return String(value);
  if (typeof value !== "object") return `a ${typeof value}`;
  if (value instanceof Date) return "a Date: convert it with getTime() or toISOString()";
  if (value instanceof Set) return "a Set: convert it with Array.from()";
  if (value instanceof Map) return "a Map: convert it with Object.fromEntries() or Array.from()";
  return Array.isArray(value) ? "an array" : "an object";
}

/** Adds a step to the path of a mismatch: a field's name, or an item's position. */
export function within<T>(step: string | number, convert: () => T): T {
  try {
    return convert();
  } catch (error) {
    if (error instanceof Mismatch) error.path = (typeof step === "number" ? `[${step}]` : `.${step}`) + error.path;
    throw error;
  }
}

export function isNone(value: unknown): value is null | undefined {
  return value === null || value === undefined;
}

function checked<T>(value: unknown, isRight: boolean, what: string): T {
  if (!isRight) throw expected(what, value);
  return value as T;
}

export const unit = (value: unknown) => checked<null>(value, isNone(value), "null");
export const bool = (value: unknown) => checked<boolean>(value, typeof value === "boolean", "a boolean");
export const float = (value: unknown) => checked<number>(value, typeof value === "number", "a number");
export const array = (value: unknown) => checked<unknown[]>(value, Array.isArray(value), "an array");
export const map = (value: unknown) => checked<Map<unknown, unknown>>(value, value instanceof Map, "a Map");
export const bytes = (value: unknown) => checked<Uint8Array>(value, value instanceof Uint8Array, "a Uint8Array");

export function utf8(value: unknown): Uint8Array {
  const text = checked<string>(value, typeof value === "string", "a string");
  if (/\p{Surrogate}/u.test(text))
    throw new Mismatch("the string has half of a surrogate pair, which UTF-8 cannot store");
  return new TextEncoder().encode(text);
}

export function text(encoded: Uint8Array): string {
  return new TextDecoder("utf-8", { ignoreBOM: true }).decode(encoded);
}

export function codePoint(value: unknown): bigint {
  const [only, ...more] = text(utf8(value));
  if (only === undefined || more.length > 0) throw expected("one character", value);
  return BigInt(only.codePointAt(0) ?? 0);
}

function limits({ bits, isSigned }: IntegerShape): [bigint, bigint] {
  const count = 1n << BigInt(bits);
  return isSigned ? [-count / 2n, count / 2n - 1n] : [0n, count - 1n];
}

export function integer(value: unknown, shape: IntegerShape): bigint {
  const safe = BigInt(Number.MAX_SAFE_INTEGER);
  const [min, max] = limits(shape).map((it) =>
    shape.isBigint || (-safe <= it && it <= safe) ? it : it < 0n ? -safe : safe,
  );
  const number = (shape.isBigint ? typeof value === "bigint" : Number.isInteger(value))
    ? BigInt(value as number)
    : undefined;
  if (number !== undefined && min !== undefined && max !== undefined && min <= number && number <= max) return number;
  throw expected(`${shape.isBigint ? "a bigint" : "an integer"} from ${min} to ${max}`, value);
}

export function makeInteger(number: bigint, shape: IntegerShape): number | bigint {
  const [min, max] = limits(shape);
  if (number < min || number > max) throw malformed();
  if (shape.isBigint) return number;
  if (Number.isSafeInteger(Number(number))) return Number(number);
  throw new Mismatch("the integer is too large for a number: declare it as a bigint");
}

export function eachItem(value: unknown, visit: (item: unknown, at: number) => void): void {
  // `forEach` would skip holes.
  for (const [at, item] of array(value).entries()) within(at, () => visit(item, at));
}

export function eachPart(value: unknown, shapes: Shape[], visit: (item: unknown, shape: Shape) => void): void {
  const items = array(value);
  if (items.length !== shapes.length) {
    throw new Mismatch(`expected an array of ${shapes.length} items, found ${items.length}`);
  }
  shapes.forEach((shape, at) => within(at, () => visit(items[at], shape)));
}

export function eachField(value: unknown, fields: Field[], visit: (member: unknown, field: Field) => void): void {
  const isObject = typeof value === "object" && value !== null && !Array.isArray(value);
  const object = checked<Record<string, unknown>>(value, isObject, "an object");
  for (const field of fields) {
    // Every object inherits functions such as `toString`.
    const member = object[field.property];
    within(field.property, () => visit(typeof member === "function" ? undefined : member, field));
  }
}

export function caseOf(tag: unknown, cases: Case[]): Case {
  const found = cases.find((it) => it.tag === tag);
  if (found) return found;
  throw expected(`one of ${cases.map((it) => `"${it.tag}"`).join(", ")}`, tag);
}

export function variant(value: unknown, cases: Case[]): [Case, unknown] {
  const isObject = typeof value === "object" && value !== null;
  const object = checked<{ tag?: unknown; value?: unknown }>(value, isObject, "an object with a tag");
  return [within("tag", () => caseOf(object.tag, cases)), object.value];
}

export function makeRecord(fields: Field[], read: (field: Field) => unknown): object {
  return Object.fromEntries(fields.map((field) => [field.property, within(field.property, () => read(field))]));
}

/** The bytes that remain to be decoded. */
export class Input {
  #rest: Uint8Array;

  constructor(encoded: Uint8Array) {
    this.#rest = encoded;
  }

  take(count: number): Uint8Array {
    if (count > this.#rest.length) throw malformed();
    const taken = this.#rest.slice(0, count);
    this.#rest = this.#rest.subarray(count);
    return taken;
  }

  byte(): number {
    return this.take(1)[0] ?? 0;
  }

  /** Returns the decoded value if no bytes are left. */
  finish<T>(value: T): T {
    if (this.#rest.length > 0) throw malformed();
    return value;
  }
}

/** An integer in two's complement, big-endian. */
export function toBytes(number: bigint, width: number): number[] {
  return Array.from({ length: width }, (_, at) => Number((number >> BigInt(8 * (width - 1 - at))) & 0xffn));
}

export function fromBytes(bigEndian: Uint8Array): bigint {
  return bigEndian.reduce((number, byte) => (number << 8n) | BigInt(byte), 0n);
}
