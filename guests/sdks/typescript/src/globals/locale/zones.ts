/**
 * Looks up the offsets of time zones.
 *
 * @module
 */

import { engine } from "#engine";

/** The IANA database, in a form that a call can search without unpacking it. */
export interface ZoneData {
  /** For each name in lower case: its usual spelling, and the position of its zone. */
  names: Record<string, [name: string, zone: number]>;
  zones: Zone[];
}

export interface Zone {
  offsets: Offset[];
  /** When the offset changes, in seconds since the Unix epoch. */
  changes: number[];
  /** Before each change and after the last: the position of the offset, as a digit in base 36. */
  periods: string;
}

export type Offset = [seconds: number, abbreviation: string];

/** The data ends with these 28 years, which have all 14 calendars and only rules that repeat for ever. */
export const LAST_YEARS = { from: 2101, to: 2128 };

const UTC: Zone = { offsets: [[0, "UTC"]], changes: [], periods: "0" };

/** Returns a zone, and the usual spelling of its name. */
export function findZone(name: string): { name: string; zone: Zone } {
  const lower = name.toLowerCase();
  if (lower === "utc") return { name: "UTC", zone: UTC };
  const data = engine.zones();
  if (!data) throw new RangeError("the build has left out the time zones: use Intl.DateTimeFormat by that name");
  const found = Object.hasOwn(data.names, lower) ? data.names[lower] : undefined;
  const zone = found && data.zones[found[1]];
  if (!zone) throw new RangeError(`Invalid time zone specified: ${name}`);
  return { name: found[0], zone };
}

export function offsetAt({ offsets, changes, periods }: Zone, ms: number): Offset {
  const seconds = withinData(ms) / 1000;
  let low = 0;
  let high = changes.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if ((changes[middle] as number) <= seconds) low = middle + 1;
    else high = middle;
  }
  return offsets[Number.parseInt(periods.charAt(low), 36)] as Offset;
}

/** Moves a later time to one of the last years that has the same calendar. */
function withinData(ms: number): number {
  const year = new Date(ms).getUTCFullYear();
  if (year <= LAST_YEARS.to) return ms;
  // The calendar repeats after 400 years, and the weekdays of two dates identify it.
  const calendarOf = (it: number) => [0, 2].map((month) => new Date(Date.UTC(2000 + (it % 400), month)).getUTCDay());
  const calendar = calendarOf(year).join();
  let twin = LAST_YEARS.from;
  while (calendarOf(twin).join() !== calendar) twin++;
  return ms - Date.UTC(year, 0) + Date.UTC(twin, 0);
}
