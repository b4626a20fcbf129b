/**
 * One name has three spellings: `untilMs` in the code, `until-ms` in calls, and `until_ms` in rows. The stored ones are
 * the defaults of Rust and Python, so that a service can change its language and keep its data.
 *
 * @module
 */

function words(name: string): string[] {
  if (!/^[A-Za-z][A-Za-z0-9]*([-_][A-Za-z0-9]+)*$/.test(name)) {
    throw new TypeError(`${JSON.stringify(name)} is not a name: begin with a letter, and use ASCII letters and digits`);
  }
  return name.split(/[-_]|(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])/).map((word) => word.toLowerCase());
}

/** The name of a function, a parameter, a field or a case in calls. */
export function kebabCase(name: string): string {
  return words(name).join("-");
}

/** The name of a field in rows. */
export function snakeCase(name: string): string {
  return words(name).join("_");
}

/** The name of a case in rows. */
export function pascalCase(name: string): string {
  return words(name)
    .map((word) => word.charAt(0).toUpperCase() + word.slice(1))
    .join("");
}

/** Checks a name that appears in URLs or in the configuration of nodes. */
export function checkPlainName(what: string, name: string): void {
  if (typeof name === "string" && /^[A-Za-z0-9][\w.-]{0,63}$/.test(name)) return;
  const rule = "use 1 to 64 ASCII letters, digits, hyphens, underscores or dots, and begin with a letter or a digit";
  throw new TypeError(`${JSON.stringify(name)} cannot name ${what}: ${rule}`);
}

export function checkDistinct(what: string, names: readonly string[]): void {
  const twice = names.find((name, at) => names.indexOf(name) !== at);
  if (twice !== undefined) throw new TypeError(`two ${what} are named ${JSON.stringify(twice)}`);
}
