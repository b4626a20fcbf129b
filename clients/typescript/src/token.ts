import { ZraftError } from "./error.js";
import { parsed } from "./json.js";

/** A token, or what returns one that is still valid. */
export type Token = string | (() => string | Promise<string>);

/** Returns the present token. Throws a {@link ZraftError} if no header could carry it; the error never shows the token. */
export async function tokenOf(token: Token | undefined): Promise<string | undefined> {
  const value = typeof token === "function" ? await token() : token;
  if (value === undefined) return undefined;
  // `fetch` ignores whitespace at the end of a header, so sockets do too.
  const trimmed = String(value).trim();
  if (/^[!-~]+$/.test(trimmed)) return trimmed;
  throw new ZraftError(401, "the token is empty, or has whitespace or characters that are not ASCII");
}

/** When a JWT expires, in milliseconds since 1970. Never, if the token does not say so. */
export function expiryOf(token: string | undefined): number {
  const claims = token?.split(".")[1] ?? "";
  try {
    const { exp } = parsed(atob(claims.replaceAll("-", "+").replaceAll("_", "/"))) as { exp?: unknown };
    return typeof exp === "number" ? exp * 1_000 : Number.POSITIVE_INFINITY;
  } catch {
    return Number.POSITIVE_INFINITY;
  }
}
