/**
 * Refuses the locales and options that a service cannot honour.
 *
 * @module
 */

export type Locales = string | readonly string[] | undefined;

/** The values that options may have. An option with none is not supported. Other properties are no options. */
export type Supported = Record<string, readonly unknown[]>;

const ADVICE = "return plain values, and format or sort them in the client";

/** Throws unless the preferred locale is a supported one. Returns its match, or nothing for en-US, the default. */
export function checkLocale(method: string, locales: Locales, supported: RegExp): string[] | undefined {
  const locale = Array.isArray(locales) ? locales[0] : locales;
  if (locale === undefined || locale === "en-US" || locale === "default") return undefined;
  const match = supported.exec(locale);
  if (match === null) throw unsupported(method, `the locale ${locale}`);
  return match;
}

export function checkOptions(method: string, options: object, supported: Supported): void {
  for (const name in options) {
    const value = Reflect.get(options, name);
    if (value !== undefined && Object.hasOwn(supported, name) && !supported[name]?.includes(value)) {
      throw unsupported(method, `the option ${name}: ${value}`);
    }
  }
}

export function unsupported(method: string, what: string): RangeError {
  return new RangeError(`in a service, ${method} does not support ${what}: ${ADVICE}`);
}
