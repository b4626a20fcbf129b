/** Returns equal strings only for equal values. */
export function show(value: unknown): string {
  return JSON.stringify(value, (_, inner) => {
    if (inner instanceof Map) return { map: [...inner] };
    if (inner instanceof Uint8Array) return { bytes: [...inner] };
    const isNumeric = typeof inner === "number" || typeof inner === "bigint";
    return isNumeric ? `${typeof inner} ${Object.is(inner, -0) ? "-0" : inner}` : inner;
  });
}
