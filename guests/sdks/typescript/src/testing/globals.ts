/**
 * Gives the calls of a test cluster the globals of a node. Node's own return after each call, so the test runner and the
 * test keep them.
 *
 * @module
 */

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";
import { ADDITIONS, type Additions, define } from "../globals/index.js";
import { INTL } from "../globals/locale/methods.js";
import { datesAt } from "./clock.js";
import { isInCall, type Replacement, withOriginals, withReplacements } from "./replacements.js";
import { temporalAt } from "./temporal.js";

/** What Node.js has and the engine lacks. */
const MISSING: [owner: object, names: string][] = [
  [
    globalThis,
    `AbortController AbortSignal Atomics Blob BroadcastChannel Buffer ByteLengthQueuingStrategy clearImmediate
    clearInterval clearTimeout CloseEvent CompressionStream CountQueuingStrategy Crypto CryptoKey CustomEvent
    DecompressionStream ErrorEvent Event EventSource EventTarget fetch File FormData Headers localStorage MessageChannel
    MessageEvent MessagePort navigator Navigator Performance PerformanceEntry PerformanceMark PerformanceMeasure
    PerformanceObserver PerformanceObserverEntryList PerformanceResourceTiming QuotaExceededError
    ReadableByteStreamController ReadableStream ReadableStreamBYOBReader ReadableStreamBYOBRequest
    ReadableStreamDefaultController ReadableStreamDefaultReader Request Response sessionStorage setImmediate setInterval
    setTimeout Storage SubtleCrypto Temporal TextDecoderStream TextEncoderStream TransformStream
    TransformStreamDefaultController URLPattern WebAssembly WebSocket WritableStream WritableStreamDefaultController
    WritableStreamDefaultWriter`,
  ],
  [Date.prototype, "toTemporalInstant"],
  [RegExp, "$1 $2 $3 $4 $5 $6 $7 $8 $9 $_ $& $+ $` $' input lastMatch lastParen leftContext rightContext"],
];

type Urls = typeof import("whatwg-url");

/** Most tests never load it. */
let urls: Urls | undefined;

/** Whether each file mentions `process.env.NODE_ENV`. */
const readsNodeEnv = new Map<string, boolean>();

const ONLY_IN_SERVICES: Replacement[] = [
  ...MISSING.flatMap(([owner, names]) => names.split(/\s+/).map((name): Replacement => [owner, name, undefined])),
  lazyGlobal("process", bundledProcess),
  lazyGlobal("URL", () => loadUrls().URL),
  lazyGlobal("URLSearchParams", () => loadUrls().URLSearchParams),
];

/** Runs code at a time that stands still. Unless it `isFixture`, it also lacks what a node lacks. */
export function withGlobals<T>(nowMs: number, isFixture: boolean, run: () => T): T {
  const additions: Additions = [...ADDITIONS, ...datesAt(nowMs), ...temporalAt(nowMs), [globalThis, { Intl: INTL }]];
  const replacements = additions.flatMap(([owner, properties]) =>
    Object.keys(properties).map((name): Replacement => {
      return [owner, name, { value: properties[name], writable: true, configurable: true }];
    }),
  );
  return withReplacements(isFixture ? replacements : [...replacements, ...ONLY_IN_SERVICES], run);
}

/** Some packages keep `Intl.DateTimeFormat` when they load. This makes theirs behave as a node's during calls. */
export function redirectDateFormats(): void {
  Intl.DateTimeFormat = new Proxy(Intl.DateTimeFormat, {
    construct: (real, args, subclass) =>
      isInCall() ? new INTL.DateTimeFormat(args[0], args[1]) : Reflect.construct(real, args, subclass),
  });
}

function lazyGlobal(name: string, get: () => unknown): Replacement {
  return [globalThis, name, { get, set: (value) => define(globalThis, name, value), configurable: true }];
}

function loadUrls(): Urls {
  urls ??= withOriginals<Urls>(() => createRequire(import.meta.url)("whatwg-url"));
  return urls;
}

/** A node has no `process`, but the bundler replaces `process.env.NODE_ENV`. So only files that use that get one. */
function bundledProcess(): object | undefined {
  const file = callerOf(bundledProcess);
  if (!readsNodeEnv.has(file)) readsNodeEnv.set(file, sourceOf(file).includes("process.env.NODE_ENV"));
  return readsNodeEnv.get(file) ? { env: { NODE_ENV: "production" } } : undefined;
}

function callerOf(called: () => unknown): string {
  const { prepareStackTrace } = Error;
  const trace: { stack?: string } = {};
  try {
    Error.prepareStackTrace = (_, [site]) => site?.getFileName();
    Error.captureStackTrace(trace, called);
    return trace.stack ?? "";
  } finally {
    Error.prepareStackTrace = prepareStackTrace;
  }
}

function sourceOf(file: string): string {
  try {
    return readFileSync(file.startsWith("file:") ? fileURLToPath(file) : file, "utf8");
  } catch {
    // The code is from `eval`.
    return "";
  }
}
