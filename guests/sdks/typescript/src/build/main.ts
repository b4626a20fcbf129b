/**
 * Prints the script of a service. `zraft component build` runs this in the project, with the name of the main module.
 *
 * If `ZRAFT_BUILD_INPUTS` names a file, it gets the paths of all files that the build has read, one on each line, even if
 * the build fails.
 *
 * @module
 */

import { writeFileSync } from "node:fs";
import { type BuildFailure, formatMessages, type PartialMessage } from "esbuild";
import { bundle } from "./bundle.js";
import { Inputs } from "./inputs.js";

async function show(messages: PartialMessage[], kind: "error" | "warning"): Promise<void> {
  // zraft reads these messages, and says whether it shows them on a terminal.
  const color = process.stderr.isTTY || process.env.FORCE_COLOR === "1";
  process.stderr.write((await formatMessages(messages, { kind, color })).join(""));
}

// zraft can be stopped during a build.
process.stdout.on("error", () => process.exit(1));

const inputsFile = process.env.ZRAFT_BUILD_INPUTS;
const inputs = new Inputs();

try {
  const plugins = inputsFile ? [inputs.plugin] : [];
  const { script, warnings } = await bundle(process.cwd(), process.argv[2] ?? "service.ts", plugins);
  await show(warnings, "warning");
  process.stdout.write(script);
} catch (error) {
  const { errors } = error as Partial<BuildFailure>;
  if (errors === undefined) throw error;
  await show(errors, "error");
  process.exitCode = 1;
} finally {
  if (inputsFile) writeFileSync(inputsFile, `${inputs.list(process.cwd()).join("\n")}\n`);
}
