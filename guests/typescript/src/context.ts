import { engine } from "#engine";
import type { CallerKind } from "./engine.js";

/** The current call. Its values are the same on every replica. */
export const context = {
  /** The log index of the command, or in a query of the last one. It is a good ID for whatever a command creates. */
  index: (): number => engine.index(),
  /** The time in milliseconds since the Unix epoch, as `Date.now()` returns it. It never goes backwards. */
  now: (): number => engine.now(),
  caller: (): CallerKind => engine.caller(),
  /** The name in the client's certificate or token, if the caller is a user. */
  user: (): string | undefined => engine.user(),
  /** The ID of the caller's session, if it has one. */
  session: (): number | undefined => engine.session(),
  /** The bytes that were passed to `zraft create --config`. */
  config: (): Uint8Array => engine.config(),
};
