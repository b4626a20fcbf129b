/**
 * Collects the files that a build reads, so that `zraft dev` can watch them.
 *
 * @module
 */

import { existsSync, readFileSync, realpathSync, statSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join, resolve } from "node:path";
import type { Plugin } from "esbuild";

/** esbuild reads these in the directories above each module. */
const SETTINGS = ["package.json", "tsconfig.json", "jsconfig.json"];

/** What esbuild appends to the path of an import. */
const ENDINGS = [".ts", ".tsx", ".mts", ".cts", ".js", ".jsx", ".mjs", ".cjs", ".json", "/index.ts", "/index.js"];

export class Inputs {
  readonly #modules = new Set<string>();
  /** The paths of relative imports, as they are written. */
  readonly #imports = new Set<string>();

  /** esbuild's own list is missing when a build fails. */
  readonly plugin: Plugin = {
    name: "inputs",
    setup: (build) => {
      build.onLoad({ filter: /^/, namespace: "file" }, ({ path }) => void this.#modules.add(path));
      build.onResolve({ filter: /^\.\.?\// }, ({ path, resolveDir }) => {
        if (!resolveDir.includes("node_modules")) this.#imports.add(resolve(resolveDir, path));
        return undefined;
      });
    },
  };

  /**
   * Returns the real paths of the modules, and of the settings that apply to them or to the project. For a module that is
   * missing, it has the paths at which that might appear.
   */
  list(dir: string): string[] {
    // Loops over a set also visit what they add to it.
    const dirs = new Set([dir, ...Array.from(this.#modules, (file) => dirname(file))]);
    for (const inner of dirs) dirs.add(dirname(inner));
    const settings = new Set([...dirs].flatMap((it) => SETTINGS.map((name) => join(it, name))).filter(existsSync));
    for (const file of settings) for (const base of basesOf(file)) settings.add(base);

    const files = [...this.#modules, ...settings].filter(existsSync).map((file) => realpathSync(file));
    const missing = Array.from(this.#imports, candidatesFor).filter((paths) => !paths.some(isFile));
    return [...new Set([...files, ...missing.flat()])].sort();
  }
}

function candidatesFor(imported: string): string[] {
  // TypeScript names its modules by the files that they are compiled to.
  const stem = imported.replace(/\.[cm]?jsx?$/, "");
  return [imported, ...ENDINGS.map((ending) => stem + ending)];
}

function isFile(path: string): boolean {
  return existsSync(path) && statSync(path).isFile();
}

/** The files that a tsconfig.json extends. It can have comments, so it is no JSON. */
function basesOf(file: string): string[] {
  if (file.endsWith("package.json")) return [];
  const names = /"extends"\s*:\s*(\[[^\]]*\]|"[^"]*")/.exec(readFileSync(file, "utf8"))?.[1] ?? "";
  return Array.from(names.matchAll(/"([^"]+)"/g)).flatMap(([, name = ""]) => {
    try {
      return [createRequire(file).resolve(name)].filter((base) => base.endsWith(".json"));
    } catch {
      // esbuild reports a base that is missing.
      return [];
    }
  });
}
