/**
 * Converts between the types of generated clients and the JSON form of values. Generated code combines these; programs
 * do not need them.
 *
 * @module
 */

/** Converts the values of one type. Both methods throw if the value has another type. */
export interface Codec {
  encode(value: unknown): unknown;
  decode(json: unknown): unknown;
}

/** A case's name, and the codec of its value if it has one. */
type Case = readonly [name: string, value?: Codec];

export const bool = plain("boolean");
export const int = plain("number");
export const string = plain("string");

export const int64: Codec = {
  // A larger number has already lost digits.
  encode: (value) => checked(value, typeof value === "bigint" || Number.isSafeInteger(value), "a bigint"),
  decode: (json) =>
    BigInt(checked(json, typeof json === "string" || Number.isSafeInteger(json), "an integer") as string),
};

export const float: Codec = {
  encode: int.encode,
  decode: (json) => (json === "NaN" || json === "Infinity" || json === "-Infinity" ? Number(json) : int.decode(json)),
};

export const bytes: Codec = {
  encode: (value) => checked(value, ArrayBuffer.isView(value), "a Uint8Array"),
  decode(json) {
    const binary = atob(string.decode(json) as string);
    return new Uint8Array(binary.length).map((_, at) => binary.charCodeAt(at));
  },
};

export function option(inner: Codec): Codec {
  return symmetric((value, way) => (value === null || value === undefined ? null : inner[way](value)));
}

export function list(item: Codec): Codec {
  return symmetric((value, way) => array(value).map((element) => item[way](element)));
}

export function tuple(...items: Codec[]): Codec {
  return symmetric((value, way) => {
    const elements = array(value);
    checked(value, elements.length === items.length, `an array of ${items.length}`);
    return items.map((item, at) => item[way](elements[at]));
  });
}

/** Unknown fields are ignored, so an upgrade can add some to a result. */
export function record(...fields: (readonly [name: string, property: string, value: Codec])[]): Codec {
  return symmetric((value, way) => {
    const members = object(value);
    const converted = fields.map(([name, property, codec]) => {
      const [from, to] = way === "encode" ? [property, name] : [name, property];
      // Every object inherits functions such as `toString`.
      const member = typeof members[from] === "function" ? undefined : members[from];
      return [to, named(property, () => codec[way](member))];
    });
    return Object.fromEntries(converted);
  });
}

export function variant(...cases: Case[]): Codec {
  return tagged(cases, (name) => name);
}

export function result(ok: Case, err: Case): Codec {
  return tagged([ok, err], (name) => ({ [name]: null }));
}

/** @internal Adds the name of a field or a parameter to the errors of its conversion. */
export function named(name: string, convert: () => unknown): unknown {
  try {
    return convert();
  } catch (error) {
    throw new TypeError(`${name}: ${(error as Error).message}`);
  }
}

/** `bare` returns the JSON of a case without a value. */
function tagged(cases: Case[], bare: (name: string) => unknown): Codec {
  const find = (tag: unknown) => {
    const found = cases.find(([name]) => name === tag);
    if (found === undefined) throw new TypeError(`there is no case ${JSON.stringify(tag)}`);
    return found;
  };
  return {
    encode(value) {
      const members = object(value) as { tag?: unknown; value?: unknown };
      const [name, codec] = find(members.tag);
      return codec === undefined ? bare(name) : { [name]: codec.encode(members.value) };
    },
    decode(json) {
      const [name, value] = typeof json === "string" ? [json] : (Object.entries(object(json))[0] ?? []);
      const [tag, codec] = find(name);
      return codec === undefined ? { tag } : { tag, value: codec.decode(value) };
    },
  };
}

function plain(type: "boolean" | "number" | "string"): Codec {
  return symmetric((value) => checked(value, typeof value === type, `a ${type}`));
}

function symmetric(convert: (value: unknown, way: keyof Codec) => unknown): Codec {
  return { encode: (value) => convert(value, "encode"), decode: (json) => convert(json, "decode") };
}

function array(value: unknown): unknown[] {
  return checked(value, Array.isArray(value), "an array") as unknown[];
}

function object(value: unknown): Record<string, unknown> {
  return checked(value, typeof value === "object" && value !== null, "an object") as Record<string, unknown>;
}

function checked(value: unknown, isRight: boolean, expected: string): unknown {
  if (!isRight) throw new TypeError(`expected ${expected}, found ${value === null ? "null" : typeof value}`);
  return value;
}
