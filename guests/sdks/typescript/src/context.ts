import { engine } from "#engine";
import type { CallerKind } from "./engine.js";

/** The current call. Its values are the same on every replica. */
export const context = {
  /** Returns a new ID, which is greater than all earlier ones and fits `t.uint`. A query cannot take one. */
  nextId: (): number => engine.nextId(),
  /**
   * The log index of the command, or in a query of the last one. Do not use it as an ID: timers that are due together
   * share an index, and imported rows can have any. Use `nextId`.
   */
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
