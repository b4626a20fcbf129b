/**
 * The engine's encodings, for tests.
 *
 * @module
 */

import type { Codec, Engine } from "../engine.js";
import type { Shape } from "../shape.js";
import { encodeKey, readKey } from "./key-codec.js";
import { readRow } from "./row-reader.js";
import { RowWriter } from "./row-writer.js";
import { Input, Mismatch } from "./values.js";

const registered: { shape: Shape; label: string }[] = [];

function using<T>(codec: Codec, convert: (shape: Shape) => T): T {
  const found = registered[codec];
  if (found === undefined) throw new RangeError("there is no such codec");
  try {
    return convert(found.shape);
  } catch (error) {
    if (!(error instanceof Mismatch)) throw error;
    const place = error.path === "" ? "" : `, at ${error.path.replace(/^\./, "")}`;
    throw new TypeError(`${found.label}${place}: ${error.message}`);
  }
}

export const codecs: Pick<Engine, "codec" | "encodeKey" | "decodeKey" | "encodeRow" | "decodeRow"> = {
  codec: (shape, label) => registered.push({ shape, label }) - 1,
  encodeKey: (codec, value) => using(codec, (shape) => encodeKey(value, shape)),
  decodeKey: (codec, key) =>
    using(codec, (shape) => {
      const input = new Input(Uint8Array.from(key, (character) => character.charCodeAt(0)));
      return input.finish(readKey(input, shape));
    }),
  encodeRow: (codec, value, version) =>
    using(codec, (shape) => {
      const writer = new RowWriter();
      if (version !== undefined) writer.out.push(version);
      writer.write(value, shape);
      return Uint8Array.from(writer.out);
    }),
  decodeRow: (codec, row, start) => using(codec, (shape) => readRow(row.subarray(start), shape)),
};
