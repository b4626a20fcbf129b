/**
 * A bundle, and where its code comes from.
 *
 * @module
 */

import { decode, type SourceMapSegment } from "@jridgewell/sourcemap-codec";
import type { PackagePlaces, Places } from "../runtime/native.js";

interface SourceMap {
  sources: string[];
  sourcesContent: (string | null)[];
  mappings: string;
}

export interface Source {
  file: string;
  text: string;
  /** Whose code it is. */
  owner: "author" | "sdk" | { package: string };
}

/** Lines and columns count from zero. */
export interface Origin {
  source: Source;
  line: number;
  column: number;
}

export class Output {
  readonly code: string;
  readonly #sources: Source[];
  readonly #lines: SourceMapSegment[][];

  constructor(code: string, map: SourceMap, isSdk: (file: string) => boolean) {
    this.code = code;
    this.#lines = decode(map.mappings);
    this.#sources = map.sources.map((file, at) => {
      const name = /.*node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(file)?.[1];
      const owner = isSdk(file) ? "sdk" : name === undefined ? "author" : { package: name };
      return { file, text: map.sourcesContent[at] ?? "", owner };
    });
  }

  /** The matches of a global pattern outside the SDK, each with the origin of its last character. */
  search(pattern: RegExp): { match: RegExpExecArray; origin: Origin }[] {
    let [line, lineStart] = [0, 0];
    return Array.from(this.code.matchAll(pattern)).flatMap((match) => {
      const last = match.index + match[0].length - 1;
      for (let end = this.code.indexOf("\n", lineStart); end >= 0 && end < last; line++) {
        lineStart = end + 1;
        end = this.code.indexOf("\n", lineStart);
      }
      const origin = this.#origin(this.#lines[line]?.findLast(([start]) => start <= last - lineStart));
      return origin && origin.source.owner !== "sdk" ? [{ match, origin }] : [];
    });
  }

  /** The places of the author's code, if `offset` lines precede the bundle. Other code has an empty place. */
  places(offset: number): Places {
    const places: Places = {};
    this.#lines.forEach((segments, line) => {
      const all = segments.map((segment): [number, string] => {
        const origin = this.#origin(segment);
        return [segment[0], origin?.source.owner === "author" ? `${origin.source.file}:${origin.line + 1}` : ""];
      });
      const changes = all.filter(([, place], at) => place !== (all[at - 1]?.[1] ?? ""));
      if (changes.length > 0) places[offset + line + 1] = changes;
    });
    return places;
  }

  /** The places of the code of packages, likewise. */
  packagePlaces(offset: number): PackagePlaces {
    const sources = this.#sources.filter(({ owner }) => typeof owner === "object");
    const positions = new Map(sources.map((source, at) => [source, at]));
    const lines: PackagePlaces["lines"] = {};
    this.#lines.forEach((segments, line) => {
      const all = segments.map((segment) => {
        const origin = this.#origin(segment);
        const file = origin && positions.get(origin.source);
        return origin && file !== undefined ? [segment[0], file, origin.line + 1] : [segment[0], -1, 0];
      });
      const changes = all.filter(
        ([, file, row], at) => file !== (all[at - 1]?.[1] ?? -1) || row !== (all[at - 1]?.[2] ?? 0),
      );
      if (changes.length > 0) lines[offset + line + 1] = changes.flat();
    });
    return { files: sources.map(({ file }) => file.slice(file.lastIndexOf("node_modules/"))), lines };
  }

  /** The doc comments before the author's `export const`, or before a constant that is exported as another name. */
  docs(): Record<string, string> {
    const texts = this.#sources.filter((source) => source.owner === "author").map((source) => source.text);
    const found = texts.flatMap((text) => {
      const constants = [...text.matchAll(/\/\*\*((?:(?!\*\/).)*)\*\/\s*(export\s+)?const\s+(\w+)/gs)];
      const listed = [...text.matchAll(/\bexport\s*\{([^}]*)\}/g)].flatMap(([, list = ""]) => list.split(","));
      const aliases = listed.map((item) => item.trim().split(/\s+as\s+/));
      return constants.flatMap(([, comment, isExported, name]) => {
        const names = aliases.filter(([local]) => local === name).map((alias) => alias.at(-1));
        return (isExported ? [name, ...names] : names).map((exported) => [exported, comment]);
      });
    });
    const withoutStars = (comment = "") =>
      comment
        .replace(/\r/g, "")
        .replace(/^[ \t]*\* ?/gm, "")
        .trim();
    return Object.fromEntries(found.map(([name, comment]) => [name, withoutStars(comment)]));
  }

  #origin(segment: SourceMapSegment | undefined): Origin | undefined {
    if (segment === undefined || segment.length === 1) return undefined;
    const source = this.#sources[segment[1]];
    return source && { source, line: segment[2], column: segment[3] };
  }
}
