/**
 * The engine on a node. The bundler selects this module for `#engine`.
 *
 * @module
 */

import type { Codec, Engine, Key } from "../engine.js";
import type { ZoneData } from "../globals/locale/zones.js";

/** What the bundler has found out. It comes before all code of the bundle. */
export interface BuildFacts {
  /** The name of the project, in kebab-case. */
  name: string;
  /** The doc comments of exports. */
  docs: Record<string, string>;
  /** {@link Places} in JSON. It is parsed only after an exception. */
  places: string;
  /** {@link PackagePlaces} in JSON. It is parsed only after an exception while loading. */
  packagePlaces: string;
  /** The time zones, if the service might use them. */
  zones?: ZoneData;
}

/** For lines of the bundle with the author's code: from which column on they are from which `file:line`. */
export type Places = Record<number, [column: number, place: string][]>;

/** The same for the code of packages, of which there is much more. */
export interface PackagePlaces {
  files: string[];
  /** Triples of a column, the position of a file or -1, and a line in that file. */
  lines: Record<number, number[]>;
}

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
  /**
   * Returns a `localeCompare` that compares ASCII characters by their ranks, and leaves other cases to `general`. The
   * engine of version 0.2.0 lacks this.
   */
  accelerateCollation?(ranks: Uint8Array, general: string["localeCompare"]): string["localeCompare"];
  log(level: LogLevel, message: string): void;
}

declare const __zraft: NativeEngine;

export const engine = __zraft;
