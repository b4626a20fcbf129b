/**
 * Finds uses of what the engine lacks, and says what to use instead.
 *
 * @module
 */

import { isBuiltin } from "node:module";
import type { Message, PartialMessage } from "esbuild";
import type { Output } from "./output.js";

const OUTSIDE =
  "Every replica runs each call, so a service cannot reach the outside. Write the request to a table, and let a client " +
  "follow that table with a live query and send it.";
const LATER = "Declare a timer with `timer` from zraft-service, which survives restarts and runs once for the cluster.";
const SYNCHRONOUS = "A call is synchronous: do the work at once, or set a timer from zraft-service.";
const FILES = "Keep data in a table, and import constant data as a JSON file.";
const HASHES = "Use crypto.getRandomValues or crypto.randomUUID, or a pure package such as @noble/hashes.";
const BYTES = "Use Uint8Array, with TextEncoder and TextDecoder, or btoa and atob.";
const PURE = "Use a package from npm that is pure JavaScript.";

const GLOBALS: Record<string, string> = {
  fetch: OUTSIDE,
  WebSocket: OUTSIDE,
  XMLHttpRequest: OUTSIDE,
  EventSource: OUTSIDE,
  Headers: OUTSIDE,
  Request: OUTSIDE,
  Response: OUTSIDE,
  setTimeout: LATER,
  setInterval: LATER,
  clearTimeout: LATER,
  clearInterval: LATER,
  setImmediate: SYNCHRONOUS,
  queueMicrotask: SYNCHRONOUS,
  Worker: SYNCHRONOUS,
  AbortController: SYNCHRONOUS,
  EventTarget: PURE,
  localStorage: FILES,
  __dirname: FILES,
  __filename: FILES,
  process: "Pass settings with `zraft create --config`, and read them with context.config().",
  Buffer: BYTES,
  Blob: BYTES,
  "crypto.subtle": HASHES,
  Intl: "Return plain values, and format them in the client.",
  URL: PURE,
  URLSearchParams: PURE,
  WebAssembly: "Write the service in Rust, or use a package that is pure JavaScript.",
};

const MODULES: [RegExp, string][] = [
  [/^(https?|http2|net|tls|dgram|dns|child_process)\b/, OUTSIDE],
  [/^timers\b/, LATER],
  [/^fs\b/, FILES],
  [/^crypto$/, HASHES],
  [/^(buffer|string_decoder)$/, BYTES],
];

const NAMES = Object.keys(GLOBALS);

/** For esbuild, which replaces a name only where no variable hides the global. */
export const MARKERS = Object.fromEntries(
  NAMES.flatMap((name, at) =>
    ["", "globalThis.", "global.", "self."].map((owner) => [owner + name, `__zraft_missing_${at}`]),
  ),
);

/**
 * The author's uses are errors. Those of a package are warnings, because many packages have functions that are never
 * called. Code that tests for a global with `typeof` is taken to cope without it.
 */
export function findMissing(marked: Output): { errors: PartialMessage[]; warnings: PartialMessage[] } {
  const uses = marked.code.split("\n").flatMap((text, line) =>
    [...text.matchAll(/(typeof\s*)?__zraft_missing_(\d+)/g)].flatMap((match) => {
      const origin = marked.originOf(line, match.index + (match[1]?.length ?? 0));
      return origin ? [{ ...origin, name: NAMES[Number(match[2])] ?? "", isTest: match[1] !== undefined }] : [];
    }),
  );
  const tested = new Set(uses.filter((use) => use.isTest).map(({ source, name }) => `${source.file} ${name}`));
  const errors: PartialMessage[] = [];
  const inPackages = new Map<string, Set<string>>();
  for (const { source, line, column, name } of uses.filter((use) => !tested.has(`${use.source.file} ${use.name}`))) {
    if (source.owner === "author") {
      const location = { file: source.file, line: line + 1, column, lineText: source.text.split(/\r?\n/)[line] ?? "" };
      errors.push({ text: `A service has no ${name}`, location, notes: [{ text: GLOBALS[name] ?? "" }] });
    } else if (source.owner !== "sdk") {
      inPackages.set(source.owner.package, (inPackages.get(source.owner.package) ?? new Set<string>()).add(name));
    }
  }
  const warnings = [...inPackages].map(([name, used]) => ({
    text: `The package ${name} uses ${[...used].join(", ")}, which a service lacks. Those parts of it will not work.`,
  }));
  return { errors, warnings };
}

/** Replaces esbuild's advice on a module of Node.js. */
export function explainImport(error: Message): PartialMessage {
  const path = /^Could not resolve "(.*)"$/.exec(error.text)?.[1];
  if (path === undefined || !isBuiltin(path)) return error;
  const advice = MODULES.find(([pattern]) => pattern.test(path.replace(/^node:/, "")))?.[1] ?? PURE;
  return { ...error, text: `A service cannot use "${path}", which is a module of Node.js`, notes: [{ text: advice }] };
}
