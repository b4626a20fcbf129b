import { engine } from "#engine";
import { type Callers, checkCallers } from "./callers.js";
import { declare } from "./declarations.js";
import type { Codec } from "./engine.js";
import { checkPlainName } from "./names.js";
import { writes } from "./nested.js";
import type { Shape } from "./shape.js";
import { shapeOf, type Type } from "./type.js";

/** A stream of events, which consumers read in the order of the log. */
export interface Stream<T> {
  readonly name: string;
  /** Adds an event. This is a write: it is rolled back with its call, and fails in a query or a migration. */
  emit(event: T): void;
}

export interface StreamOptions<T> {
  data: Type<T>;
  /** Who may read the stream. */
  readers: Callers;
}

/** @internal */
export interface StreamDeclaration {
  name: string;
  shape: Shape;
  codec: Codec;
  readers: Callers;
}

/** Declares a stream. Tables and streams share one set of names. */
export function stream<T>(name: string, { data, readers }: StreamOptions<T>): Stream<T> {
  const label = `the stream "${name}"`;
  checkPlainName("a stream", name);
  checkCallers(readers, `${label} must say who may read it: readers`);
  const shape = shapeOf(data, `the data of ${label}`);
  const codec = engine.codec(shape, `an event of ${label}`);
  declare(label).streams.push({ name, shape, codec, readers });
  return {
    name,
    emit(event) {
      engine.emit(name, engine.encodeRow(codec, event, undefined));
      writes.count++;
    },
  };
}
