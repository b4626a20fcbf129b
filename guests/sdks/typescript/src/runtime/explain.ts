/**
 * Describes an exception by the author's files and lines. While the service loads, it also names those of a package.
 *
 * @module
 */

import { declarations } from "../declarations.js";
import { inspect } from "./inspect.js";
import { engine, type PackagePlaces, type Places } from "./native.js";

/** Maximum number of places in a message. */
const MAX_PLACES = 3;

/** The host keeps 1,024 bytes of a cause, and the places come last. */
const MAX_MESSAGE_LENGTH = 600;

/** A position in the bundle. */
interface Frame {
  line: number;
  column: number;
}

/** Returns a line such as `prices.ts:3: RangeError: no such currency (called from service.ts:12)`. */
export function explain(thrown: unknown): string {
  // The engine cannot pass on half of a surrogate pair.
  return describe(thrown).toWellFormed();
}

function describe(thrown: unknown): string {
  if (!(thrown instanceof Error)) return `it threw ${inspect(thrown).slice(0, MAX_MESSAGE_LENGTH)}, which is no Error`;
  const message = `${thrown.name}: ${thrown.message}`.slice(0, MAX_MESSAGE_LENGTH);
  // The engine counts columns from one.
  const frames = Array.from(String(thrown.stack).matchAll(/bundle:(\d+):(\d+)/g), ([, line, column]) => {
    return { line: Number(line), column: Number(column) - 1 };
  });
  const [place, ...callers] = placesOf(frames).slice(0, MAX_PLACES);
  if (place === undefined) return message;
  return `${place}: ${message}${callers.length > 0 ? ` (called from ${callers.join(", ")})` : ""}`;
}

function placesOf(frames: Frame[]): string[] {
  const places: Places = JSON.parse(engine.build.places);
  const own = frames.map(({ line, column }) => places[line]?.findLast(([start]) => start <= column)?.[1] ?? "");
  const firstOwn = own.findIndex((place) => place !== "");
  const inner = declarations.isClosed ? "" : placeInPackage(firstOwn < 0 ? frames : frames.slice(0, firstOwn));
  return [...new Set([inner, ...own].filter((place) => place !== ""))];
}

/** The first of these frames that is in a package, as in `node_modules/luxon/src/zone.js:12`. */
function placeInPackage(frames: Frame[]): string {
  const { files, lines }: PackagePlaces = JSON.parse(engine.build.packagePlaces);
  for (const { line, column } of frames) {
    const triples = lines[line] ?? [];
    const at = triples.findLastIndex((start, at) => at % 3 === 0 && start <= column);
    const file = at < 0 ? undefined : files[triples[at + 1] ?? -1];
    if (file !== undefined) return `${file}:${triples[at + 2]}`;
  }
  return "";
}
