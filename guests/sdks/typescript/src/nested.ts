/**
 * Notices a command that the service's own code has called, and that has failed after a write. Only a whole call is
 * rolled back, so that write commits unless the call fails too.
 *
 * @module
 */

import { Failure } from "./failure.js";

interface Command {
  /** Its name in the main module, if that exports it. */
  exported?: string;
  handler: (args: unknown) => unknown;
}

/** Whatever writes a row, a timer, an event or a request adds to this. A function would take more fuel. */
export const writes = { count: 0 };

/** The first such command of the current call. */
let failed: Command | undefined;

/** Runs a command as a part of the current call. */
export function runNested(command: Command, args: unknown): unknown {
  const { handler } = command;
  const before = writes.count;
  let hasFailed = true;
  try {
    const result = handler(args);
    hasFailed = result instanceof Failure;
    return result;
  } finally {
    if (hasFailed && writes.count > before) failed ??= command;
  }
}

/** Ends a call that has succeeded. */
export function warnOfNestedFailure(call: string): void {
  if (failed === undefined) return;
  const command = failed.exported ? `the command ${failed.exported}` : "a command that is not exported";
  console.warn(
    `${call} commits what ${command} wrote before it failed: ` +
      "pass the failure on to roll back the whole call, or let the command fail before it writes",
  );
}

/** Begins a call in a test, where variables outlive their call. */
export function forgetNestedFailure(): void {
  failed = undefined;
}
