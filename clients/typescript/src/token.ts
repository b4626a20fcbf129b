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
  const { exp } = claimsOf(token) ?? {};
  return typeof exp === "number" ? exp * 1_000 : Number.POSITIVE_INFINITY;
}

/** Returns a string that is the same for a token and its renewals, and differs for other users or rights. */
export function identityOf(token: string | undefined): string | undefined {
  const claims = claimsOf(token);
  return claims === undefined ? token : JSON.stringify({ ...claims, exp: 0, iat: 0, nbf: 0, jti: 0 });
}

function claimsOf(token: string | undefined): { exp?: unknown } | undefined {
  const claims = token?.split(".")[1] ?? "";
  try {
    return parsed(atob(claims.replaceAll("-", "+").replaceAll("_", "/"))) ?? undefined;
  } catch {
    return undefined;
  }
}
