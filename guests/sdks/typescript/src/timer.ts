import { engine } from "#engine";
import { declare } from "./declarations.js";
import type { Codec } from "./engine.js";
import { writes } from "./nested.js";
import type { Shape } from "./shape.js";
import { shapeOf, type Type } from "./type.js";

/** A kind of timer. Each timer has an ID, a time and some data. */
export interface Timer<T> {
  /** Schedules the timer with this ID for a time in milliseconds since the Unix epoch, and replaces any earlier one. */
  set(id: string | number | bigint, atMs: number, data: T): void;
  /** Removes a timer, if it exists. */
  cancel(id: string | number | bigint): void;
}

/** @internal */
export interface TimerKind {
  name: string;
  shape: Shape;
  codec: Codec;
  decode(data: Uint8Array): unknown;
  run(id: string, data: Uint8Array): unknown;
  /** Only the host sets the timers of a kind that has one of these. */
  request?: RequestSource;
  webhook?: { secret: string; headers: string[] };
}

/** @internal The data of such a timer is a tuple of `state` and `outcome`. */
export interface RequestSource {
  endpoint: string;
  state: Shape;
  stateCodec: Codec;
  outcome: Shape;
}

/**
 * Declares a kind of timer. The cluster calls `handler` for each one that is due. If that throws, its writes are rolled
 * back and it is retried, with growing pauses and after an upgrade.
 */
export function timer<T>(name: string, data: Type<T>, handler: (data: T, id: string) => void): Timer<T> {
  const label = `the data of the timer "${name}"`;
  const shape = shapeOf(data, label);
  const codec = engine.codec(shape, label);
  const decode = (bytes: Uint8Array) => engine.decodeRow(codec, bytes, 0) as T;
  const run = (id: string, bytes: Uint8Array) => handler(decode(bytes), id);
  declare(`the timer "${name}"`).timers.push({ name, shape, codec, decode, run });
  const noId = () => {
    throw new TypeError(`the timer "${name}" needs an ID: check for a missing value first`);
  };
  return {
    set(id, atMs, value) {
      if (typeof atMs !== "number" || !(atMs <= Number.MAX_SAFE_INTEGER)) {
        throw new TypeError(
          `the time of the timer "${name}" must be a number of milliseconds, such as Date.now() + 500`,
        );
      }
      const dueMs = atMs > 0 ? Math.ceil(atMs) : 0;
      engine.setTimer(`${name}/${id ?? noId()}`, dueMs, engine.encodeRow(codec, value, undefined));
      writes.count++;
    },
    cancel(id) {
      engine.cancelTimer(`${name}/${id ?? noId()}`);
      writes.count++;
    },
  };
}
