/**
 * Prints the script of a service. `zraft component build` runs this in the project, with the name of the main module.
 *
 * @module
 */

import { type BuildFailure, formatMessages, type PartialMessage } from "esbuild";
import { bundle } from "./bundle.js";

async function show(messages: PartialMessage[], kind: "error" | "warning"): Promise<void> {
  process.stderr.write((await formatMessages(messages, { kind, color: process.stderr.isTTY })).join(""));
}

// zraft can be stopped during a build.
process.stdout.on("error", () => process.exit(1));

try {
  const { script, warnings } = await bundle(process.cwd(), process.argv[2] ?? "service.ts", []);
  await show(warnings, "warning");
  process.stdout.write(script);
} catch (error) {
  const { errors } = error as Partial<BuildFailure>;
  if (errors === undefined) throw error;
  await show(errors, "error");
  process.exitCode = 1;
}
