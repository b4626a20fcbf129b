/**
 * The encoding of keys, for tests.
 *
 * @module
 */

import type { IntegerShape, Shape } from "../shape.js";
import * as values from "./values.js";

export function encodeKey(value: unknown, shape: Shape): string {
  const out: number[] = [];
  writeKey(value, shape, out);
  return out.map((byte) => String.fromCharCode(byte)).join("");
}

function writeKey(value: unknown, shape: Shape, out: number[]): void {
  switch (shape.kind) {
    case "bool":
      out.push(Number(values.bool(value)));
      break;
    case "integer":
      out.push(...values.toBytes(values.integer(value, shape) + offset(shape), shape.bits / 8));
      break;
    case "char":
      out.push(...values.toBytes(values.codePoint(value), 4));
      break;
    case "string":
    case "bytes":
      for (const byte of shape.kind === "string" ? values.utf8(value) : values.bytes(value)) {
        out.push(...(byte === 0 ? [0, 255] : [byte]));
      }
      out.push(0, 0);
      break;
    case "option":
      out.push(Number(!values.isNone(value)));
      if (!values.isNone(value)) writeKey(value, shape.inner, out);
      break;
    case "tuple":
      values.eachPart(value, shape.items, (item, part) => writeKey(item, part, out));
      break;
    case "record":
      values.eachField(value, shape.fields, (member, field) => writeKey(member, field.shape, out));
      break;
    case "enum":
      out.push(shape.cases.indexOf(values.caseOf(value, shape.cases)));
      break;
    default:
      values.unit(value);
  }
}

export function readKey(input: values.Input, shape: Shape): unknown {
  switch (shape.kind) {
    case "bool":
      return input.byte() !== 0;
    case "integer":
      return values.makeInteger(values.fromBytes(input.take(shape.bits / 8)) - offset(shape), shape);
    case "char":
      return String.fromCodePoint(Number(values.fromBytes(input.take(4))));
    case "string":
      return values.text(readEscaped(input));
    case "bytes":
      return readEscaped(input);
    case "option":
      return input.byte() === 0 ? null : readKey(input, shape.inner);
    case "tuple":
      return shape.items.map((item) => readKey(input, item));
    case "record":
      return values.makeRecord(shape.fields, (field) => readKey(input, field.shape));
    case "enum":
      return shape.cases[input.byte()]?.tag;
    default:
      return null;
  }
}

/** Adding this inverts the sign bit. */
function offset({ bits, isSigned }: IntegerShape): bigint {
  return isSigned ? 1n << BigInt(bits - 1) : 0n;
}

function readEscaped(input: values.Input): Uint8Array {
  const bytes: number[] = [];
  for (let byte = input.byte(); byte !== 0 || input.byte() !== 0; byte = input.byte()) bytes.push(byte);
  return Uint8Array.from(bytes);
}
