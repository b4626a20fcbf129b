/**
 * Writes rows, for tests.
 *
 * @module
 */

import { isKeyShape, type Shape } from "../shape.js";
import { encodeKey } from "./key-codec.js";
import * as values from "./values.js";

/** The first byte of a value. Those of wider unsigned integers follow `u8`, and the integers up to 127 follow `small`. */
export const TAG = {
  ...{ end: 0, unit: 1, none: 2, some: 3, false: 4, true: 5, u8: 6, u128: 10, s64: 11, s128: 12, f32: 13, f64: 14 },
  ...{ char: 15, string: 16, bytes: 17, list: 18, map: 19, newName: 20, name: 21, packed: 22, small: 128 },
};

const MAX_JSON_DEPTH = 64;

export class RowWriter {
  readonly out: number[] = [];
  readonly #names: string[] = [];

  write(value: unknown, shape: Shape): unknown {
    switch (shape.kind) {
      case "bool":
        return this.out.push(values.bool(value) ? TAG.true : TAG.false);
      case "integer":
        return this.out.push(...integer(values.integer(value, shape)));
      case "f32":
        return this.out.push(TAG.f32, ...new Uint8Array(Float32Array.of(values.float(value)).buffer));
      case "f64":
        return this.out.push(TAG.f64, ...new Uint8Array(Float64Array.of(values.float(value)).buffer));
      case "char":
        return this.out.push(TAG.char, ...values.toBytes(values.codePoint(value), 4).reverse());
      case "string":
        return this.#withLength(TAG.string, values.utf8(value));
      case "bytes":
        return this.#list(() => values.bytes(value).forEach((byte) => this.out.push(...small(byte))));
      case "unit":
        values.unit(value);
        return this.out.push(TAG.unit);
      case "any":
        return this.#any(value, 0);
      case "option":
        this.out.push(values.isNone(value) ? TAG.none : TAG.some);
        return values.isNone(value) || this.write(value, shape.inner);
      case "list":
        return this.#list(() => values.eachItem(value, (item) => this.write(item, shape.item)));
      case "tuple":
        return this.#list(() => values.eachPart(value, shape.items, (item, part) => this.write(item, part)));
      case "map":
        return this.#map(() => {
          for (const [key, item] of sortedEntries(values.map(value), shape.key)) {
            this.write(key, shape.key);
            this.write(item, shape.value);
          }
        });
      case "record":
        return this.#map(() =>
          values.eachField(value, shape.fields, (member, it) => this.#named(it.stored, member, it.shape)),
        );
      case "enum":
        return this.#name(values.caseOf(value, shape.cases).stored);
      case "variant": {
        const [{ tag, stored, shape: inner }, payload] = values.variant(value, shape.cases);
        return inner
          ? this.#map(() => values.within(tag, () => this.#named(stored, payload, inner)))
          : this.#name(stored);
      }
    }
  }

  #any(value: unknown, depth: number): unknown {
    if (depth > MAX_JSON_DEPTH) {
      throw new values.Mismatch(`the value is nested deeper than ${MAX_JSON_DEPTH}, or contains itself`);
    }
    const inner = (item: unknown) => this.#any(item, depth + 1);
    if (values.isNone(value)) return this.out.push(TAG.unit);
    if (typeof value === "boolean") return this.write(value, { kind: "bool" });
    if (typeof value === "string") return this.write(value, { kind: "string" });
    // Only what comes back as it was: a small bigint would be read as a number, and a map of strings as an object.
    const isWide = typeof value === "bigint" && !Number.isSafeInteger(Number(value));
    if (isWide ? -(1n << 127n) <= value && value < 1n << 128n : Number.isSafeInteger(value) && !Object.is(value, -0)) {
      return this.out.push(...integer(BigInt(value as bigint)));
    }
    if (typeof value === "number") return this.write(value, { kind: "f64" });
    if (Array.isArray(value)) return this.#list(() => values.eachItem(value, inner));
    if (value instanceof Uint8Array) return this.#withLength(TAG.bytes, value);
    if (value instanceof Map && [...value.keys()].some((key) => typeof key !== "string")) {
      return this.#map(() => [...value].flat().forEach(inner));
    }
    if (typeof value !== "object" || Object.getPrototypeOf(Object.getPrototypeOf(value) ?? Object.prototype) !== null) {
      throw values.expected("plain data, as in JSON", value);
    }
    const members = Object.entries(value).filter(([, member]) => member !== undefined);
    return this.#map(() => members.forEach((entry) => values.within(entry[0], () => entry.forEach(inner))));
  }

  #withLength(tag: number, bytes: Uint8Array | number[]): void {
    this.out.push(tag, ...integer(BigInt(bytes.length)));
    for (const byte of bytes) this.out.push(byte);
  }

  #name(name: string): void {
    const position = this.#names.indexOf(name);
    if (position >= 0) {
      this.out.push(TAG.name, ...integer(BigInt(position)));
    } else {
      this.#names.push(name);
      this.#withLength(TAG.newName, values.utf8(name));
    }
  }

  #named(name: string, value: unknown, shape: Shape): void {
    this.#name(name);
    this.write(value, shape);
  }

  #map(entries: () => void): void {
    this.out.push(TAG.map);
    entries();
    this.out.push(TAG.end);
  }

  /** Packs a list of integers below 256, if that is shorter. */
  #list(items: () => void): void {
    const start = this.out.push(TAG.list);
    items();
    const packed = asBytes(this.out, start);
    this.out.push(TAG.end);
    if (packed && integer(BigInt(packed.length)).length + packed.length < this.out.length - start) {
      this.out.length = start - 1;
      this.#withLength(TAG.packed, packed);
    }
  }
}

/** Sorts as Rust's B-trees do, if the keys of the map could be those of a table. */
function sortedEntries(map: Map<unknown, unknown>, shape: Shape): [unknown, unknown][] {
  if (!isKeyShape(shape)) return [...map];
  const byKey = new Map([...map].map((entry) => [encodeKey(entry[0], shape), entry]));
  if (byKey.size < map.size) throw new values.Mismatch("two keys of the Map are equal");
  return [...byKey].sort(([one], [other]) => (one < other ? -1 : 1)).map(([, entry]) => entry);
}

function small(byte: number): number[] {
  return byte < TAG.small ? [TAG.small + byte] : [TAG.u8, byte];
}

function integer(number: bigint): number[] {
  if (0n <= number && number < 256n) return small(Number(number));
  const step = [1, 2, 3, 4].find((it) => number < 1n << BigInt(8 << it)) ?? 4;
  const [tag, width] =
    number > 0n ? [TAG.u8 + step, 1 << step] : number >= -(1n << 63n) ? [TAG.s64, 8] : [TAG.s128, 16];
  return [tag, ...values.toBytes(number, width).reverse()];
}

/** Decodes the values from `start` on, if all are integers below 256. */
function asBytes(encoded: number[], start: number): number[] | undefined {
  const bytes: number[] = [];
  for (let at = start; at < encoded.length; at++) {
    const tag = encoded[at] ?? 0;
    if (tag < TAG.small && tag !== TAG.u8) return undefined;
    bytes.push(tag === TAG.u8 ? (encoded[++at] ?? 0) : tag - TAG.small);
  }
  return bytes;
}
