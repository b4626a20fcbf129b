/**
 * The engine on a node. The bundler selects this module for `#engine`.
 *
 * @module
 */

import type { Codec, Engine, Key } from "../engine.js";

/** What the bundler has found out. It comes before all code of the bundle. */
export interface BuildFacts {
  /** The name of the project, in kebab-case. */
  name: string;
  /** The doc comments of exports. */
  docs: Record<string, string>;
  /** {@link Places} in JSON. It is parsed only after an exception. */
  places: string;
}

/** For lines of the bundle with the author's code: from which column on they are from which `file:line`. */
export type Places = Record<number, [column: number, place: string][]>;

/** What the engine calls. A service has events or a migration if it has their handlers. */
export interface Handlers {
  /** Describes what was thrown, in one line. */
  explain(thrown: unknown): string;
  functions(): string;
  describe(): string;
  convert(table: string, row: Uint8Array): Uint8Array;
  indexKeys(index: string, key: Key, row: Uint8Array): Key[];
  timer(name: string, data: Uint8Array): void;
  sessionEnded(session: number, deleted: Key[]): void;
  migrate(argument: Uint8Array, progress: Uint8Array | undefined): { progress?: Uint8Array; error?: string };
}

export type LogLevel = "debug" | "info" | "warn" | "error";

interface NativeEngine extends Engine {
  build: BuildFacts;
  handlers: Partial<Handlers>;
  /** Registers a function that clients can call. */
  offer(name: string, args: Codec, result: Codec | undefined, run: (args: unknown) => unknown): void;
  log(level: LogLevel, message: string): void;
  randomBytes(length: number): Uint8Array;
  encodeText(text: string): Uint8Array;
  /** Returns nothing if the bytes are not UTF-8 and `isStrict` is set. */
  decodeText(bytes: Uint8Array, isStrict: boolean): string | undefined;
}

declare const __zraft: NativeEngine;

export const engine = __zraft;
