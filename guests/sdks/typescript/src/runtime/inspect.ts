/**
 * Shows values in the log, much as Node.js does.
 *
 * @module
 */

const MAX_DEPTH = 4;
const MAX_ITEMS = 100;

/** Formats the arguments of `console.log`. A string at the start can have placeholders such as `%s`. */
export function format(values: unknown[]): string {
  const [first, ...rest] = values;
  if (typeof first !== "string" || rest.length === 0) return values.map((value) => inspect(value)).join(" ");
  const filled = first.replace(/%[sdifoOj%]/g, (placeholder) => {
    if (placeholder === "%%") return "%";
    return rest.length > 0 ? inspect(rest.shift()) : placeholder;
  });
  return [filled, ...rest.map((value) => inspect(value))].join(" ");
}

/** `parents` are the objects that contain the value. */
export function inspect(value: unknown, parents: object[] = []): string {
  if (typeof value === "string") return parents.length === 0 ? value : JSON.stringify(value);
  if (typeof value === "bigint") return `${value}n`;
  if (typeof value === "function") return `[Function ${value.name}]`;
  if (typeof value !== "object" || value === null || value instanceof Error || value instanceof RegExp) {
    return String(value);
  }
  if (value instanceof Date) return value.toJSON() ?? "Invalid Date";
  if (parents.includes(value)) return "[Circular]";
  if (parents.length >= MAX_DEPTH) return "…";

  const inner = (item: unknown) => inspect(item, [...parents, value]);
  if (Array.isArray(value)) return `[${listed(value, inner)}]`;
  if (value instanceof Uint8Array) return `Uint8Array [${listed(value, inner)}]`;
  if (value instanceof Set) return `Set {${listed(value, inner)}}`;
  if (value instanceof Map) return `Map {${listed(value, ([key, item]) => `${inner(key)} => ${inner(item)}`)}}`;
  return `{${listed(Object.entries(value), ([name, item]) => `${name}: ${inner(item)}`)}}`;
}

function listed<T>(items: Iterable<T>, show: (item: T) => string): string {
  const shown: string[] = [];
  for (const item of items) {
    if (shown.push(shown.length < MAX_ITEMS ? show(item) : "…") > MAX_ITEMS) break;
  }
  return shown.length === 0 ? "" : ` ${shown.join(", ")} `;
}
