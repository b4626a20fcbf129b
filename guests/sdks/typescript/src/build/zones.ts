/**
 * Prepares the time zones for a service. moment-timezone follows the releases of the IANA database closely, but
 * unpacking one of its zones would cost each call 40 million units of fuel.
 *
 * @module
 */

import { createRequire } from "node:module";
import { LAST_YEARS, type Offset, type Zone, type ZoneData } from "../globals/locale/zones.js";

const END_MS = Date.UTC(LAST_YEARS.to + 1, 0);

export function readZones(): ZoneData {
  // Most builds and tests never load it.
  const require = createRequire(import.meta.url);
  const { tz }: typeof import("moment-timezone") = require("moment-timezone");
  const packed: { zones: string[]; links: string[] } = require("moment-timezone/data/packed/latest.json");

  const unpacked = packed.zones.map((zone) => tz.unpack(zone));
  const positions = new Map(unpacked.map(({ name }, at) => [name, at]));
  for (const link of packed.links) {
    const [target = "", alias = ""] = link.split("|");
    positions.set(alias, positions.get(target) ?? -1);
  }
  const names = Object.fromEntries(Array.from(positions, (entry) => [entry[0].toLowerCase(), entry]));
  return { names, zones: unpacked.map(convert) };
}

function convert({ untils, offsets, abbrs }: { untils: number[]; offsets: number[]; abbrs: string[] }): Zone {
  const changes = untils.filter((ms) => ms < END_MS).map((ms) => Math.round(ms / 1000));
  // Its offsets are minutes to the west.
  const all = abbrs
    .slice(0, changes.length + 1)
    .map((name, at) => JSON.stringify([-Math.round((offsets[at] ?? 0) * 60), name]));
  const distinct = [...new Set(all)];
  const periods = all.map((offset) => distinct.indexOf(offset).toString(36)).join("");
  return { offsets: distinct.map((offset): Offset => JSON.parse(offset)), changes, periods };
}
