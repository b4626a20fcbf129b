/**
 * The part of bincode 2, in its standard configuration, that `kv` uses. An integer below 251 is one byte. A larger one
 * is a marker, and then 2, 4 or 8 bytes in little-endian order. Lengths and the numbers of variants are integers too.
 *
 * @module
 */

const FIRST_MARKER = 251;
const WIDTHS = [2, 4, 8];

/** Encodes integers and byte strings, one after another. */
export function pack(...fields: (number | Uint8Array)[]): Uint8Array {
  const parts = fields.flatMap((field) =>
    typeof field === "number" ? [integer(field)] : [integer(field.length), field],
  );
  const packed = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    packed.set(part, at);
    at += part.length;
  }
  return packed;
}

function integer(value: number): Uint8Array {
  if (!Number.isSafeInteger(value) || value < 0) throw new RangeError(`${value} is not a whole number of 0 or more`);
  if (value < FIRST_MARKER) return Uint8Array.of(value);
  const width = WIDTHS.find((width) => value < 256 ** width) as number;
  const bytes = Array.from({ length: width }, (_, at) => Math.floor(value / 256 ** at) % 256);
  return Uint8Array.of(FIRST_MARKER + WIDTHS.indexOf(width), ...bytes);
}

/** Decodes fields, one after another. Throws if the bytes do not fit. */
export class Reader {
  #rest: Uint8Array;

  constructor(bytes: Uint8Array) {
    this.#rest = bytes;
  }

  integer(): number {
    const first = this.#take(1)[0] as number;
    if (first < FIRST_MARKER) return first;
    const width = WIDTHS[first - FIRST_MARKER];
    const value = width && this.#take(width).reduceRight((value, byte) => value * 256 + byte, 0);
    if (!Number.isSafeInteger(value)) throw new RangeError("an integer is too large");
    return value as number;
  }

  /** Reads a `bool`, or whether an `Option` has a value. */
  flag(): boolean {
    return this.variant(0, 1) === 1;
  }

  /** Reads the number of a variant, which must be one of `expected`. */
  variant(...expected: number[]): number {
    const variant = this.integer();
    if (!expected.includes(variant)) throw new RangeError(`the variant ${variant} is unexpected`);
    return variant;
  }

  bytes(): Uint8Array {
    return this.#take(this.integer()).slice();
  }

  end(): void {
    if (this.#rest.length > 0) throw new RangeError("it is too long");
  }

  #take(length: number): Uint8Array {
    if (length > this.#rest.length) throw new RangeError("it is too short");
    const taken = this.#rest.subarray(0, length);
    this.#rest = this.#rest.subarray(length);
    return taken;
  }
}
