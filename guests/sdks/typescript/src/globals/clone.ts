/**
 * `structuredClone`, by the HTML standard. The packages for it also turn what they cannot clone into empty objects.
 *
 * @module
 */

const ERRORS = [EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError];
const BOXES = [Boolean, Number, String, BigInt];

/** The tags of objects whose state is not in their properties. */
const OPAQUE =
  /^(Promise|Weak(Map|Set|Ref)|FinalizationRegistry|SharedArrayBuffer|Symbol|URL(SearchParams)?)$|Iterator|Generator/;

export function structuredClone(value: unknown, options?: { transfer?: Iterable<unknown> }): unknown {
  if (options?.transfer !== undefined && [...options.transfer].length > 0) {
    throw new TypeError("structuredClone cannot transfer in a service: leave the option out to get a copy");
  }
  return clone(value, new Map());
}

/** `copies` keeps shared objects shared, and ends cycles. */
function clone(value: unknown, copies: Map<object, unknown>): unknown {
  if (typeof value === "function" || typeof value === "symbol")
    throw new TypeError(`a ${typeof value} cannot be cloned`);
  if (typeof value !== "object" || value === null) return value;
  if (copies.has(value)) return copies.get(value);

  const isArray = Array.isArray(value);
  const isPlain = isArray || Object.getPrototypeOf(value) === Object.prototype;
  const builtIn = isPlain ? undefined : cloneBuiltIn(value, copies);
  if (builtIn) return builtIn;

  const copy = isArray ? new Array(value.length) : {};
  copies.set(value, copy);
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

/** Returns nothing for an instance of any other class, which is cloned as a plain object. */
function cloneBuiltIn(value: object, copies: Map<object, unknown>): object | undefined {
  const begin = <Copy>(copy: Copy) => {
    copies.set(value, copy);
    return copy;
  };
  if (value instanceof Date) return begin(new Date(value));
  if (value instanceof RegExp) return begin(new RegExp(value));
  if (value instanceof ArrayBuffer) return begin(value.slice(0));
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
  if (value instanceof Error) {
    const copy = begin(new (ERRORS.find(({ name }) => name === value.name) ?? Error)(value.message));
    const hidden = { writable: true, configurable: true };
    // A class of the service is lost, but its name stays.
    if (copy.name !== value.name) Object.defineProperty(copy, "name", { ...hidden, value: value.name });
    if ("cause" in value) Object.defineProperty(copy, "cause", { ...hidden, value: clone(value.cause, copies) });
    return Object.defineProperty(copy, "stack", { ...hidden, value: value.stack });
  }

  const tag = String(Reflect.get(value, Symbol.toStringTag));
  if (ArrayBuffer.isView(value)) {
    const length = "length" in value ? value.length : value.byteLength;
    return begin(new (Reflect.get(globalThis, tag))(clone(value.buffer, copies), value.byteOffset, length));
  }
  if (BOXES.some((box) => value instanceof box)) return begin(Object(value.valueOf()));
  if (OPAQUE.test(tag)) throw new TypeError(`a ${tag} cannot be cloned`);
  return undefined;
}
