/**
 * Bundles a service, its packages and the SDK into one script for the engine.
 *
 * @module
 */

import { readFileSync } from "node:fs";
import { basename, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { type BuildFailure, type BuildOptions, build, type PartialMessage, type Plugin } from "esbuild";
import type { BuildFacts } from "../runtime/native.js";
import { explainImport, findMissing, MARKERS } from "./missing.js";
import { Output } from "./output.js";
import { readZones } from "./zones.js";

const SDK = fileURLToPath(new URL("..", import.meta.url));

const URL_MARKER = "__zraft_url";
/** Code can also get a global as a property, or by destructuring. */
const USES_URL = new RegExp(`${URL_MARKER}|([.{,]|\\[")URL(SearchParams)?\\b`, "g");
const USES_INTL = /\bDateTimeFormat\b/g;
/** The options of such a call can come from anywhere. */
const MAY_PASS_ZONE = /\.\s*toLocale(Date|Time)?String\b(?!\(\))/g;

interface Settings {
  define?: Record<string, string>;
  /** The optional modules of the SDK's runtime. */
  extras?: string[];
  plugins?: Plugin[];
}

/**
 * @throws an object with `errors` for the author
 */
export async function bundle(
  dir: string,
  main: string,
  plugins: Plugin[],
): Promise<{ script: string; warnings: PartialMessage[] }> {
  // In the first build, the globals that the engine lacks have names that can be searched for.
  const { output: marked } = await run(dir, main, {
    define: { ...MARKERS, URL: URL_MARKER, URLSearchParams: URL_MARKER },
    plugins,
  });
  const uses = (pattern: RegExp) => marked.search(pattern).length > 0;
  const hasIntl = uses(USES_INTL);
  const extras = [...(hasIntl ? ["intl.js"] : []), ...(uses(USES_URL) ? ["url.js"] : [])];
  const [missing, { output, warnings }] = await Promise.all([
    findMissing(marked, hasIntl),
    run(dir, main, { extras, plugins }),
  ]);
  if (missing.errors.length > 0) throw { errors: missing.errors };

  // The facts take one line before the code.
  const facts: BuildFacts = {
    name: projectName(dir),
    docs: output.docs(),
    places: JSON.stringify(output.places(1)),
    packagePlaces: JSON.stringify(output.packagePlaces(1)),
    ...((hasIntl || uses(MAY_PASS_ZONE)) && { zones: readZones() }),
  };
  const script = `__zraft.build = ${JSON.stringify(facts)};\n${output.code}`;
  return { script, warnings: [...warnings, ...missing.warnings] };
}

async function run(dir: string, main: string, { define, extras = [], plugins = [] }: Settings) {
  const path = (file: string) => JSON.stringify(file);
  const contents = `
    ${["globals.js", ...extras].map((file) => `import ${path(join(SDK, "runtime", file))};`).join("")}
    import { serve } from ${path(join(SDK, "runtime/serve.js"))};
    import * as service from ${path(resolve(dir, main))};
    serve(service);`;
  const options = {
    stdin: { contents, resolveDir: dir },
    absWorkingDir: dir,
    outfile: "bundle.js",
    bundle: true,
    write: false,
    format: "iife",
    target: "es2023",
    // Packages then choose their builds without Node's modules.
    platform: "browser",
    conditions: ["zraft", "worker", "module"],
    define: { "process.env.NODE_ENV": '"production"', global: "globalThis", ...define },
    // This also drops the comments with the paths of this host.
    minifyWhitespace: true,
    lineLimit: 200,
    // The engine counts columns in bytes.
    charset: "ascii",
    sourcemap: "external",
    logLevel: "silent",
    plugins,
  } satisfies BuildOptions;
  const { outputFiles, warnings } = await build(options).catch((failure: BuildFailure) => {
    throw failure.errors ? { errors: failure.errors.map(explainImport) } : failure;
  });
  const text = (extension: string) => outputFiles.find((file) => file.path.endsWith(extension))?.text ?? "";
  const isSdk = (source: string) => source === "<stdin>" || resolve(dir, source).startsWith(SDK);
  return { output: new Output(text(".js"), JSON.parse(text(".map")), isSdk), warnings };
}

/** The name in package.json, or else of the directory. Generated clients are named after it. */
function projectName(dir: string): string {
  let name = basename(dir);
  try {
    name = String(JSON.parse(readFileSync(join(dir, "package.json"), "utf8")).name ?? name);
  } catch {
    // A project in a workspace needs no package.json of its own.
  }
  const words =
    basename(name)
      .toLowerCase()
      .match(/[a-z0-9]+/g)
      ?.join("-") ?? "";
  return /^[a-z]/.test(words) ? words : "service";
}
