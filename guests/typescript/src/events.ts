import { declare } from "./declarations.js";
import type { Failure } from "./failure.js";
import { bytesOf } from "./keys.js";

/**
 * Declares what happens when a session has ended. `deleted` has the keys that the cluster has deleted with it, which
 * `Table.keyOf` decodes. A failure is logged, and not retried.
 */
export function onSessionEnded(handler: (session: number, deleted: Uint8Array[]) => void): void {
  const declarations = declare("onSessionEnded");
  if (declarations.sessionEnded) throw new Error("onSessionEnded is declared twice");
  declarations.sessionEnded = (session, deleted) => handler(session, deleted.map(bytesOf));
}

/**
 * Declares a migration, which runs in every upgrade to this build. The cluster calls `step` with a fresh budget until
 * it returns no string, and passes each string to the next step. A failure cancels the upgrade. `argument` is the data of
 * `zraft upgrade --migrate`.
 */
export function migration(
  step: (progress: string | undefined, argument: Uint8Array) => string | null | undefined | Failure<string>,
): void {
  const declarations = declare("a migration");
  if (declarations.migrate) throw new Error("a service has only one migration");
  declarations.migrate = step;
}
