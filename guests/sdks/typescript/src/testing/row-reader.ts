/**
 * Reads rows, for tests.
 *
 * @module
 */

import type { Case, Field, Shape } from "../shape.js";
import { TAG } from "./row-writer.js";
import * as values from "./values.js";

/** The tags that a value of a plain type can have. */
const TAGS: Partial<Record<Shape["kind"], number[]>> = {
  bool: [TAG.false, TAG.true],
  f32: [TAG.f32],
  f64: [TAG.f32, TAG.f64],
  char: [TAG.char],
  string: [TAG.string, TAG.newName, TAG.name],
  unit: [TAG.unit],
};

export function readRow(bytes: Uint8Array, shape: Shape): unknown {
  const input = new values.Input(bytes);
  return input.finish(new RowReader(input).read(shape));
}

class RowReader {
  readonly #input: values.Input;
  readonly #names: string[] = [];

  constructor(input: values.Input) {
    this.#input = input;
  }

  read(shape: Shape, tag = this.#input.byte()): unknown {
    switch (shape.kind) {
      case "integer":
        return values.makeInteger(this.#integer(tag), shape);
      case "bytes":
        if (tag === TAG.bytes) return this.#withLength();
        return Uint8Array.from(
          this.#items(tag, () => ({ kind: "integer", bits: 8, isSigned: false, isBigint: false })) as number[],
        );
      case "option":
        // Without `some`, the field has become optional since.
        return tag === TAG.none ? null : this.read(shape.inner, tag === TAG.some ? undefined : tag);
      case "list":
        return this.#items(tag, () => shape.item);
      case "tuple": {
        const items = this.#items(tag, (at) => shape.items[at]);
        if (items.length !== shape.items.length) throw values.malformed();
        return items;
      }
      case "map":
        return new Map(this.#entries(tag, (first) => [this.read(shape.key, first), this.read(shape.value)]));
      case "record":
        return this.#record(tag, shape.fields);
      case "enum":
        return this.#case(tag, shape.cases).tag;
      case "variant":
        return this.#variant(tag, shape.cases);
      default:
        if (TAGS[shape.kind]?.includes(tag) === false) throw values.malformed();
        return this.#any(tag);
    }
  }

  #items(tag: number, shapeAt: (at: number) => Shape | undefined): unknown[] {
    const read = (at: number, convert: (shape: Shape) => unknown) => {
      const shape = shapeAt(at);
      if (shape === undefined) throw values.malformed();
      return values.within(at, () => convert(shape));
    };
    if (tag === TAG.list) return this.#untilEnd((first, at) => read(at, (shape) => this.read(shape, first)));
    if (tag !== TAG.packed) throw values.malformed();
    return Array.from(this.#withLength(), (byte, at) =>
      read(at, (shape) => readRow(Uint8Array.of(TAG.u8, byte), shape)),
    );
  }

  #entries<Key>(tag: number, entry: (tag: number) => [Key, unknown]): [Key, unknown][] {
    if (tag !== TAG.map) throw values.malformed();
    return this.#untilEnd(entry);
  }

  #record(tag: number, fields: Field[]): object {
    const members = new Map(
      this.#entries(tag, (first) => {
        const name = this.#text(first);
        // An upgrade can have dropped a field.
        const field = fields.find((it) => it.stored === name);
        return [field, field ? values.within(field.property, () => this.read(field.shape)) : this.#any()];
      }),
    );
    return values.makeRecord(fields, (field) => {
      if (members.has(field)) return members.get(field);
      if (field.default !== undefined) return structuredClone(field.default);
      if (field.shape.kind === "option") return null;
      throw new values.Mismatch("the stored row lacks this field");
    });
  }

  #variant(tag: number, cases: Case[]): object {
    const hasValue = tag === TAG.map;
    const found = this.#case(hasValue ? this.#input.byte() : tag, cases);
    if (hasValue !== (found.shape !== undefined)) throw values.malformed();
    if (found.shape === undefined) return { tag: found.tag };
    const value = this.read(found.shape);
    if (this.#input.byte() !== TAG.end) throw values.malformed();
    return { tag: found.tag, value };
  }

  #case(tag: number, cases: Case[]): Case {
    const name = this.#text(tag);
    const found = cases.find((it) => it.stored === name);
    if (found === undefined) throw values.malformed();
    return found;
  }

  #any(tag = this.#input.byte()): unknown {
    switch (tag) {
      case TAG.unit:
      case TAG.none:
        return null;
      case TAG.some:
        return this.#any();
      case TAG.false:
      case TAG.true:
        return tag === TAG.true;
      case TAG.f32:
        return new Float32Array(this.#input.take(4).buffer)[0];
      case TAG.f64:
        return new Float64Array(this.#input.take(8).buffer)[0];
      case TAG.char:
        return String.fromCodePoint(Number(this.#littleEndian(4)));
      case TAG.string:
      case TAG.newName:
      case TAG.name:
        return this.#text(tag);
      case TAG.bytes:
        return this.#withLength();
      case TAG.list:
      case TAG.packed:
        return this.#items(tag, () => ({ kind: "any" }));
      case TAG.map: {
        const entries = this.#entries(tag, (first) => [this.#any(first), this.#any()]);
        return entries.every(([key]) => typeof key === "string") ? Object.fromEntries(entries) : new Map(entries);
      }
      default: {
        const number = this.#integer(tag);
        return Number.isSafeInteger(Number(number)) ? Number(number) : number;
      }
    }
  }

  #untilEnd<T>(item: (tag: number, at: number) => T): T[] {
    const items: T[] = [];
    for (let tag = this.#input.byte(); tag !== TAG.end; tag = this.#input.byte()) items.push(item(tag, items.length));
    return items;
  }

  #littleEndian(width: number): bigint {
    return values.fromBytes(this.#input.take(width).reverse());
  }

  #integer(tag = this.#input.byte()): bigint {
    if (tag >= TAG.small) return BigInt(tag - TAG.small);
    if (tag >= TAG.u8 && tag <= TAG.u128) return this.#littleEndian(1 << (tag - TAG.u8));
    if (tag === TAG.s64) return BigInt.asIntN(64, this.#littleEndian(8));
    if (tag === TAG.s128) return BigInt.asIntN(128, this.#littleEndian(16));
    throw values.malformed();
  }

  #withLength(): Uint8Array {
    return this.#input.take(Number(this.#integer()));
  }

  /** Reads a string or a name. */
  #text(tag: number): string {
    const isLiteral = tag === TAG.string || tag === TAG.newName;
    const text = isLiteral ? values.text(this.#withLength()) : tag === TAG.name && this.#names[Number(this.#integer())];
    if (typeof text !== "string") throw values.malformed();
    if (tag === TAG.newName) this.#names.push(text);
    return text;
  }
}
