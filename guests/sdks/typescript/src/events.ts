import { declare, type MigrationStep } from "./declarations.js";
import type { Failure } from "./failure.js";
import { bytesOf } from "./keys.js";

const MAX_NAME_BYTES = 100;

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
 * Declares a migration without a name, which runs in every upgrade to this build, after rows are converted. Prefer a
 * named one.
 */
export function migration(
  step: (progress: string | undefined, argument: Uint8Array) => string | null | undefined | Failure<string>,
): void;
/**
 * Declares a migration that each cluster runs once. Migrations run in the order of their declarations, before rows are
 * converted or anything is dropped.
 *
 * The cluster calls `step` with a fresh budget until it returns no string, and passes each string to the next step. A
 * failure cancels the upgrade. `argument` is the data of `zraft upgrade --migrate`.
 */
export function migration(name: string, step: MigrationStep): void;
export function migration(nameOrStep: string | MigrationStep, step?: MigrationStep): void {
  const declarations = declare("a migration");
  const { migrations, unnamedMigration } = declarations;
  if (unnamedMigration || (typeof nameOrStep !== "string" && migrations.size > 0)) {
    throw new Error('a service with several migrations must name each of them: write migration("NAME", …)');
  }
  if (typeof nameOrStep !== "string") {
    declarations.unnamedMigration = nameOrStep;
    return;
  }

  const quoted = JSON.stringify(nameOrStep);
  if (!/^\P{Cc}+$/u.test(nameOrStep) || new TextEncoder().encode(nameOrStep).length > MAX_NAME_BYTES) {
    throw new TypeError(`${quoted} cannot name a migration: use 1 to ${MAX_NAME_BYTES} bytes of printable text`);
  }
  if (migrations.has(nameOrStep)) throw new TypeError(`two migrations are named ${quoted}`);
  if (typeof step !== "function") throw new TypeError(`the migration ${quoted} needs a function`);
  migrations.set(nameOrStep, step);
}
