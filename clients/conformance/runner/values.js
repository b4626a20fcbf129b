// Variables, generated values and patterns in the steps of a scenario.

/** A member with this pattern must be missing. */
const ABSENT = "$absent";

/**
 * Substitutes variables, and generates values that are impractical to write in a file. Values that JSON cannot
 * represent are left to the drivers.
 *
 * @param {any} value
 * @param {Record<string, unknown>} variables
 * @returns {any}
 */
export function expand(value, variables) {
  if (typeof value === "string" && value.startsWith("$") && value !== ABSENT) {
    if (!(value.slice(1) in variables)) throw new Error(`there is no variable ${value}`);
    return expand(variables[value.slice(1)], variables);
  }
  if (Array.isArray(value)) return value.map((item) => expand(item, variables));
  if (typeof value !== "object" || value === null) return value;
  const members = Object.fromEntries(Object.entries(value).map(([key, item]) => [key, expand(item, variables)]));
  if ("$repeat" in members) return members.$repeat.repeat(members.times);
  if ("$nested" in members) return JSON.parse("[".repeat(members.$nested) + "]".repeat(members.$nested));
  if ("$hex" in members) return Buffer.from(members.$hex.replaceAll(" ", ""), "hex").toString("base64");
  if ("$json" in members) return Buffer.from(JSON.stringify(members.$json)).toString("base64");
  if ("$problem" in members) {
    const { $problem: status, ...rest } = members;
    return { status, detail: `status ${status}`, applied: "no", ...rest };
  }
  if ("$jwt" in members) {
    const claims = { sub: members.$jwt, exp: Date.now() / 1_000 + members.seconds };
    return `e30.${Buffer.from(JSON.stringify(claims)).toString("base64url")}.signature`;
  }
  return members;
}

/**
 * Throws unless a value matches a pattern. Objects may have more members than their patterns.
 *
 * @param {unknown} value
 * @param {unknown} pattern
 */
export function check(value, pattern) {
  if (!matches(value, pattern)) throw new Error(`expected ${show(pattern)}, but got ${show(value)}`);
}

/** @param {unknown} value */
export function show(value) {
  return String(JSON.stringify(value)).slice(0, 500);
}

/**
 * @param {any} value
 * @param {any} pattern
 * @returns {boolean}
 */
function matches(value, pattern) {
  if (pattern === ABSENT) return value === undefined;
  if (typeof pattern !== "object" || pattern === null) return value === pattern;
  if ("$contains" in pattern) return typeof value === "string" && value.includes(pattern.$contains);
  if ("$not" in pattern) return !matches(value, pattern.$not);
  if (typeof value !== "object" || value === null || Array.isArray(value) !== Array.isArray(pattern)) return false;
  if (Array.isArray(pattern) && value.length !== pattern.length) return false;
  return Object.entries(pattern).every(([key, item]) => matches(value[key], item));
}
