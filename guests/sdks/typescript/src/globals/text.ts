/**
 * `TextEncoder` and `TextDecoder`, for UTF-8.
 *
 * @module
 */

import { engine } from "#engine";

export class TextEncoder {
  readonly encoding = "utf-8";

  encode(text = ""): Uint8Array {
    return engine.encodeText(String(text).toWellFormed());
  }

  encodeInto(text: string, target: Uint8Array): { read: number; written: number } {
    if (!(target instanceof Uint8Array)) throw new TypeError("encodeInto writes to a Uint8Array");
    const bytes = this.encode(text);
    let written = Math.min(bytes.length, target.length);
    // Only whole characters.
    while (isContinuation(bytes[written])) written--;
    target.set(bytes.subarray(0, written));
    return { read: engine.decodeText(bytes.subarray(0, written), false)?.length ?? 0, written };
  }
}

export class TextDecoder {
  readonly encoding = "utf-8";
  readonly fatal: boolean;
  readonly ignoreBOM: boolean;
  /** In a stream: the start of a character that the next part completes. */
  #pending: Uint8Array | undefined;
  /** Whether a stream has had its first character. */
  #hasBegun = false;

  constructor(label = "utf-8", options?: { fatal?: boolean; ignoreBOM?: boolean }) {
    if (label !== "utf-8" && !/^\s*utf-?8\s*$/i.test(label)) {
      throw new RangeError(`a service decodes only UTF-8, not ${label}`);
    }
    this.fatal = !!options?.fatal;
    this.ignoreBOM = !!options?.ignoreBOM;
  }

  decode(input: ArrayBufferView | ArrayBuffer = new Uint8Array(), options?: { stream?: boolean }): string {
    let bytes = bytesIn(input);
    if (this.#pending) bytes = joined(this.#pending, bytes);
    this.#pending = undefined;
    if (options?.stream) {
      const end = endOfWholeCharacters(bytes);
      this.#pending = Uint8Array.from(bytes.subarray(end));
      bytes = bytes.subarray(0, end);
    }

    const text = engine.decodeText(bytes, this.fatal);
    const skipsMark = !this.ignoreBOM && !this.#hasBegun;
    this.#hasBegun = this.#pending !== undefined && (this.#hasBegun || bytes.length > 0);
    if (text === undefined) throw new TypeError("the bytes are not UTF-8");
    return skipsMark && text[0] === "\ufeff" ? text.slice(1) : text;
  }
}

function bytesIn(input: unknown): Uint8Array {
  if (input instanceof Uint8Array) return input;
  if (ArrayBuffer.isView(input)) return new Uint8Array(input.buffer, input.byteOffset, input.byteLength);
  if (input instanceof ArrayBuffer || input instanceof SharedArrayBuffer) return new Uint8Array(input);
  throw new TypeError("decode takes bytes, such as a Uint8Array");
}

function joined(first: Uint8Array, second: Uint8Array): Uint8Array {
  const both = new Uint8Array(first.length + second.length);
  both.set(first);
  both.set(second, first.length);
  return both;
}

function endOfWholeCharacters(bytes: Uint8Array): number {
  let start = bytes.length - 1;
  while (start > bytes.length - 3 && isContinuation(bytes[start])) start--;
  // The first byte of a character has a leading one for each of its bytes.
  const length = Math.clz32(~(bytes[start] ?? 0) << 24);
  return start + length > bytes.length ? start : bytes.length;
}

function isContinuation(byte = 0): boolean {
  return (byte & 0xc0) === 0x80;
}
