/**
 * Finds uses of what the engine lacks, and says what to use instead.
 *
 * @module
 */

import { isBuiltin } from "node:module";
import { type Message, type PartialMessage, transform } from "esbuild";
import type { Origin, Output } from "./output.js";

const OUTSIDE =
  "Every replica runs each call, so a call cannot reach the outside. Declare a kind of request with `request` from " +
  "zraft-service: the cluster sends it after the call, and passes the response to a handler.";
const LATER = "Declare a timer with `timer` from zraft-service, which survives restarts and runs once for the cluster.";
const SYNCHRONOUS = "A call is synchronous: do the work at once, or set a timer from zraft-service.";
const FILES = "Keep data in a table, and import constant data as a JSON file.";
const HASHES = "Use crypto.getRandomValues or crypto.randomUUID, or a pure package such as @noble/hashes.";
const BYTES = "Use Uint8Array, with TextEncoder and TextDecoder, or btoa and atob.";
const PURE = "Use a package from npm that is pure JavaScript.";
const FORMATS = "Of Intl, it has only DateTimeFormat. Return plain values, and format them in the client.";

const INTL_MEMBERS = `Collator DisplayNames DurationFormat getCanonicalLocales ListFormat Locale NumberFormat PluralRules
  RelativeTimeFormat Segmenter supportedValuesOf`;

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
  Intl: FORMATS,
  ...Object.fromEntries(INTL_MEMBERS.split(/\s+/).map((name) => [`Intl.${name}`, FORMATS])),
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
  NAMES.flatMap((name, at) => [
    [name, `__zraft_${name.includes(".") ? "member" : "global"}_${at}`],
    ...["globalThis", "global", "self"].map((owner) => [`${owner}.${name}`, `__zraft_member_${at}`]),
  ]),
);

/** A marker, with `typeof` before it or a test of its value after it. Only a member can be read while it is missing. */
const MENTION = /(typeof\s*)?__zraft_(global|member)_(\d+)(?=(\s*(?:\?(?!\?=)|[&|]{2}(?!=)|[=!]=|\)))?)/g;

interface Mention extends Origin {
  name: string;
  isProbe: boolean;
}

/**
 * Reports the uses that remain once all probes, such as `typeof Buffer`, have failed. The author's uses are errors, or
 * warnings if their file has a probe that might guard them. Those of a package are warnings, because many packages have
 * functions that are never called.
 */
export async function findMissing(marked: Output, hasIntl: boolean) {
  const { mentions, uses } = await findUses(marked, hasIntl);
  const errors: PartialMessage[] = [];
  const warnings: PartialMessage[] = [];
  const inPackages = new Map<string, Set<string>>();
  for (const { source, line, column, name } of uses) {
    const isProbed = mentions.some((it) => it.isProbe && it.source === source && `${name}.`.startsWith(`${it.name}.`));
    if (typeof source.owner === "object") {
      const subject = `The package ${source.owner.package} ${isProbed ? "tests for, and may use" : "uses"}`;
      inPackages.set(subject, (inPackages.get(subject) ?? new Set<string>()).add(name));
      continue;
    }
    const location = { file: source.file, line: line + 1, column, lineText: source.text.split(/\r?\n/)[line] ?? "" };
    const text = `A service has no ${name}${isProbed ? ", so this throws if it runs" : ""}`;
    (isProbed ? warnings : errors).push({ text, location, notes: [{ text: GLOBALS[name] ?? "" }] });
  }
  for (const [subject, names] of inPackages) {
    warnings.push({ text: `${subject} ${[...names].join(", ")}, which a service lacks. That code throws if it runs.` });
  }
  return { errors, warnings };
}

/** Gives each probe its result, and lets esbuild remove the code that can then never run. */
async function findUses(marked: Output, hasIntl: boolean): Promise<{ mentions: Mention[]; uses: Mention[] }> {
  const mentions: Mention[] = [];
  let [code, end] = ["", 0];
  for (const { match, origin } of marked.search(MENTION)) {
    const [text, typeOf, kind, at, test] = match;
    const name = NAMES[Number(at)] ?? "";
    if (hasIntl && name === "Intl") continue;
    // In `typeof process.env`, the global is used.
    const isTypeTest = typeOf !== undefined && !/^\s*[.[(]/.test(marked.code.slice(match.index + text.length));
    const hasOwner = hasIntl || !name.startsWith("Intl.");
    const isProbe = hasOwner && (isTypeTest || (kind === "member" && test !== undefined));
    const value = isProbe ? "(void 0)" : `__zraft_use_${mentions.length}`;
    code += `${marked.code.slice(end, match.index)}${typeOf ? "typeof " : ""}${value}`;
    end = match.index + text.length;
    mentions.push({ ...origin, name, isProbe });
  }
  if (mentions.every((it) => it.isProbe)) return { mentions, uses: [] };

  const live = await transform(code + marked.code.slice(end), { minifySyntax: true, logLevel: "silent" });
  const remaining = new Set(Array.from(live.code.matchAll(/__zraft_use_(\d+)/g), ([, at]) => Number(at)));
  return { mentions, uses: mentions.filter((_, at) => remaining.has(at)) };
}

/** Replaces esbuild's advice on a module of Node.js. */
export function explainImport(error: Message): PartialMessage {
  const path = /^Could not resolve "(.*)"$/.exec(error.text)?.[1];
  if (path === undefined || !isBuiltin(path)) return error;
  const advice = MODULES.find(([pattern]) => pattern.test(path.replace(/^node:/, "")))?.[1] ?? PURE;
  return { ...error, text: `A service cannot use "${path}", which is a module of Node.js`, notes: [{ text: advice }] };
}
