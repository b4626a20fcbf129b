/**
 * Describes an exception by the author's files and lines.
 *
 * @module
 */

import { inspect } from "./inspect.js";
import { engine, type Places } from "./native.js";

/** Maximum number of places in a message. */
const MAX_PLACES = 3;

/** The host keeps 1,024 bytes of a cause, and the places come last. */
const MAX_MESSAGE_LENGTH = 600;

/** Returns a line such as `prices.ts:3: RangeError: no such currency (called from service.ts:12)`. */
export function explain(thrown: unknown): string {
  // The engine cannot pass on half of a surrogate pair.
  return describe(thrown).toWellFormed();
}

function describe(thrown: unknown): string {
  if (!(thrown instanceof Error)) return `it threw ${inspect(thrown).slice(0, MAX_MESSAGE_LENGTH)}, which is no Error`;
  const message = `${thrown.name}: ${thrown.message}`.slice(0, MAX_MESSAGE_LENGTH);
  const [place, ...callers] = placesIn(String(thrown.stack)).slice(0, MAX_PLACES);
  if (place === undefined) return message;
  return `${place}: ${message}${callers.length > 0 ? ` (called from ${callers.join(", ")})` : ""}`;
}

function placesIn(stack: string): string[] {
  const places: Places = JSON.parse(engine.build.places);
  // The engine counts columns from one.
  const found = Array.from(stack.matchAll(/bundle:(\d+):(\d+)/g), ([, line, column]) => {
    return places[Number(line)]?.findLast(([start]) => start < Number(column))?.[1] ?? "";
  });
  return [...new Set(found.filter((place) => place !== ""))];
}
