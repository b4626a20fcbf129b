import { ZraftError } from "./error.js";
import { parsed } from "./json.js";

/** A bearer token, or a function that returns a valid one. The function returns `undefined` for anonymous calls. */
export type Token = string | (() => string | undefined | Promise<string | undefined>);

/** Returns the current token. Throws a {@link ZraftError}, without revealing it, if it is not valid in a header. */
export async function tokenOf(token: Token | undefined): Promise<string | undefined> {
  const value = typeof token === "function" ? await token() : token;
  if (value === undefined) return undefined;
  // `fetch` trims whitespace from header values, so do the same for sockets.
  const trimmed = String(value).trim();
  if (/^[!-~]+$/.test(trimmed)) return trimmed;
  throw new ZraftError(401, "the token is empty, or has whitespace or characters that are not ASCII");
}

/** Returns the expiry of a JWT in milliseconds since the Unix epoch, or infinity if the token has none. */
export function expiryOf(token: string | undefined): number {
  const claims = token?.split(".")[1] ?? "";
  try {
    const { exp } = parsed(atob(claims.replaceAll("-", "+").replaceAll("_", "/"))) as { exp?: unknown };
    return typeof exp === "number" ? exp * 1_000 : Number.POSITIVE_INFINITY;
  } catch {
    return Number.POSITIVE_INFINITY;
  }
}
