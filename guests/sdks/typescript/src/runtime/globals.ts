/**
 * Adds the web APIs that pure packages expect. A bundle runs this before any other code.
 *
 * @module
 */

import { explain } from "./explain.js";
import { format } from "./inspect.js";
import { engine, type LogLevel } from "./native.js";

/** The limit of `getRandomValues` on the web, and of the host. */
const MAX_RANDOM_BYTES = 65_536;

const logAt =
  (level: LogLevel) =>
  (...values: unknown[]) =>
    engine.log(level, format(values));

const console = {
  debug: logAt("debug"),
  trace: logAt("debug"),
  log: logAt("info"),
  info: logAt("info"),
  dir: logAt("info"),
  table: logAt("info"),
  warn: logAt("warn"),
  error: logAt("error"),
  group: logAt("info"),
  groupCollapsed: logAt("info"),
  // The clock stands still during a call, and nothing is counted beyond it.
  ...Object.fromEntries(["groupEnd", "time", "timeLog", "timeEnd", "count", "countReset"].map((it) => [it, () => {}])),
  assert(isTrue: unknown, ...values: unknown[]) {
    if (!isTrue) engine.log("error", `Assertion failed ${format(values)}`);
  },
};

const crypto = {
  getRandomValues<View extends ArrayBufferView>(view: View): View {
    if (view.byteLength > MAX_RANDOM_BYTES) throw new RangeError(`at most ${MAX_RANDOM_BYTES} random bytes at a time`);
    bytesIn(view).set(engine.randomBytes(view.byteLength));
    return view;
  },
  randomUUID(): string {
    const withVersion = (byte: number, at: number) =>
      at === 6 ? (byte & 15) | 64 : at === 8 ? (byte & 63) | 128 : byte;
    const digits = Array.from(engine.randomBytes(16), (byte, at) =>
      (withVersion(byte, at) + 256).toString(16).slice(1),
    );
    return digits.map((pair, at) => ([4, 6, 8, 10].includes(at) ? `-${pair}` : pair)).join("");
  },
};

class TextEncoder {
  readonly encoding = "utf-8";

  encode(text = ""): Uint8Array {
    return engine.encodeText(String(text).toWellFormed());
  }

  encodeInto(text: string, target: Uint8Array): { read: number; written: number } {
    const bytes = this.encode(text);
    let written = Math.min(bytes.length, target.length);
    // Only whole characters.
    while (((bytes[written] ?? 0) & 0xc0) === 0x80) written--;
    target.set(bytes.subarray(0, written));
    return { read: engine.decodeText(bytes.subarray(0, written), false)?.length ?? 0, written };
  }
}

class TextDecoder {
  readonly encoding = "utf-8";
  readonly fatal: boolean;
  readonly ignoreBOM: boolean;

  constructor(label = "utf-8", { fatal = false, ignoreBOM = false } = {}) {
    if (!/^utf-?8$/i.test(label)) throw new RangeError(`the engine decodes only UTF-8, not ${label}`);
    this.fatal = fatal;
    this.ignoreBOM = ignoreBOM;
  }

  decode(input: ArrayBufferView | ArrayBuffer = new ArrayBuffer(0), { stream = false } = {}): string {
    if (stream) throw new TypeError("the engine decodes only whole strings: join the parts first");
    const text = engine.decodeText(ArrayBuffer.isView(input) ? bytesIn(input) : new Uint8Array(input), this.fatal);
    if (text === undefined) throw new TypeError("the bytes are not UTF-8");
    return !this.ignoreBOM && text.startsWith("\ufeff") ? text.slice(1) : text;
  }
}

function bytesIn(view: ArrayBufferView): Uint8Array {
  return new Uint8Array(view.buffer, view.byteOffset, view.byteLength);
}

/** `copies` keeps shared objects shared, and ends cycles. */
function clone(value: unknown, copies: Map<object, unknown>): unknown {
  if (typeof value === "function" || typeof value === "symbol")
    throw new TypeError(`a ${typeof value} cannot be cloned`);
  if (typeof value !== "object" || value === null) return value;
  if (copies.has(value)) return copies.get(value);
  const begin = <Copy>(copy: Copy) => {
    copies.set(value, copy);
    return copy;
  };
  if (value instanceof Date) return begin(new Date(value));
  if (value instanceof RegExp) return begin(new RegExp(value));
  if (value instanceof Error) return begin(Object.assign(new Error(value.message), { name: value.name }));
  if (value instanceof ArrayBuffer) return begin(value.slice(0));
  if (ArrayBuffer.isView(value)) return begin(Reflect.construct(value.constructor, [bytesIn(value).slice().buffer]));
  if (value instanceof Map) {
    const copy = begin(new Map());
    for (const [key, item] of value) copy.set(clone(key, copies), clone(item, copies));
    return copy;
  }
  if (value instanceof Set) {
    const copy = begin(new Set());
    for (const item of value) copy.add(clone(item, copies));
    return copy;
  }
  const copy = begin(Array.isArray(value) ? new Array(value.length) : {});
  for (const [name, item] of Object.entries(value)) {
    // An assignment to `__proto__` would change the prototype.
    Object.defineProperty(copy, name, {
      value: clone(item, copies),
      writable: true,
      enumerable: true,
      configurable: true,
    });
  }
  return copy;
}

const structuredClone = (value: unknown) => clone(value, new Map());

Object.assign(globalThis, { console, crypto, self: globalThis, structuredClone, TextDecoder, TextEncoder });
engine.handlers.explain = explain;
// The author's frames can lie below those of the SDK and of packages.
Error.stackTraceLimit = 40;
