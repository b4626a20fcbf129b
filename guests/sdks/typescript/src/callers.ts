import { engine } from "#engine";
import { declare } from "./declarations.js";

/** Who may call a function: any client, any user, administrators, or users with a claim. Administrators always may. */
export type Callers = "anybody" | "users" | "admins" | ClaimRule;

/** Users whose token has a claim, with one of the allowed values if there are any. */
export interface ClaimRule {
  readonly name: string;
  readonly allowed: readonly string[];
}

/**
 * A claim in the tokens of users. As `callers`, it admits those who have it, unless it is empty, zero, `false`, `null`,
 * `{}` or `[]`.
 */
export interface Claim extends ClaimRule {
  /** As `callers`, admits the users who have one of these values. */
  is(...allowed: [string, ...string[]]): ClaimRule;
  /** The caller's values of the claim. Administrators have none. */
  values(): string[];
  /** The first of them. */
  value(): string | undefined;
}

/** @internal `subject` begins the error message, and ends with the name of the option. */
export function checkCallers(callers: Callers, subject: string): void {
  if (typeof callers === "string" ? ["anybody", "users", "admins"].includes(callers) : callers?.name) return;
  throw new TypeError(`${subject} is "anybody", "users", "admins" or a claim`);
}

/** Declares a claim that the service uses. A name that begins with `/` is a JSON Pointer. */
export function claim(name: string): Claim {
  declare("a claim").claims.add(name);
  return {
    name,
    allowed: [],
    is: (...allowed) => ({ name, allowed }),
    values: () => engine.claim(name),
    value: () => engine.claim(name)[0],
  };
}
