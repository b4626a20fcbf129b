/**
 * What the service has declared while its modules were loading, apart from its functions, which are exports.
 *
 * @module
 */

import type { Key } from "./engine.js";
import type { Failure } from "./failure.js";
import type { TableStorage } from "./storage.js";
import type { StreamDeclaration } from "./stream.js";
import type { TimerKind } from "./timer.js";

// biome-ignore lint/suspicious/noConfusingVoidType: a migration of one step needs no `return`.
type StepResult = string | null | undefined | void | Failure<string>;

export type MigrationStep = (progress: string | undefined, argument: Uint8Array) => StepResult;

/** @internal */
interface Declarations {
  tables: TableStorage[];
  /** Includes the kinds of requests and webhooks. */
  timers: TimerKind[];
  streams: StreamDeclaration[];
  claims: Set<string>;
  isRaw: boolean;
  sessionEnded?: (session: number, deleted: Key[]) => void;
  /** The named migrations, in the order in which they run. */
  migrations: Map<string, MigrationStep>;
  unnamedMigration?: MigrationStep;
  /** Set during calls. The cluster would never learn of what they declare. */
  isClosed: boolean;
}

/** @internal */
export const declarations: Declarations = {
  tables: [],
  timers: [],
  streams: [],
  claims: new Set(),
  migrations: new Map(),
  isRaw: false,
  isClosed: false,
};

/** @internal Returns the declarations, for adding one. */
export function declare(what: string): Declarations {
  if (declarations.isClosed) throw new Error(`declare ${what} at the top level of a module, not in a call`);
  return declarations;
}
