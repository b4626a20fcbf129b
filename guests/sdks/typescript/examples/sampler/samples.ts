/** Rows with every type, and values at the edges of their encodings. */

import { type Infer, t, table } from "zraft-service";

const Size = t.record({ widthMm: t.u16, heightMm: t.u16 });
const Finish = t.enum(["matte", "high-gloss"]);

const Sample = t.record({
  isSet: t.bool,
  unsigned: t.tuple(t.u8, t.u16, t.u32, t.u64, t.u128),
  signed: t.tuple(t.s8, t.s16, t.s32, t.s64, t.s128),
  wideNumbers: t.list(t.s128),
  singles: t.list(t.f32),
  doubles: t.list(t.f64),
  letters: t.list(t.char),
  texts: t.list(t.string),
  blobs: t.list(t.bytes),
  shortLists: t.list(t.list(t.u16)),
  nothing: t.unit,
  maybeCount: t.option(t.u32),
  byName: t.map(t.string, t.bool),
  byNumber: t.map(t.s32, t.string),
  parts: t.list(t.record({ partName: t.string, finish: Finish, outerSize: Size })),
  shapes: t.list(t.variant({ singlePoint: null, circle: t.u32, lineSegment: t.tuple(t.u8, t.u8), roundedBox: Size })),
});

export const stored = table("samples", { key: t.string, row: Sample });

const empty: Infer<typeof Sample> = {
  isSet: false,
  unsigned: [0, 0, 0, 0n, 0n],
  signed: [0, 0, 0, 0n, 0n],
  wideNumbers: [],
  singles: [],
  doubles: [],
  letters: [],
  texts: [],
  blobs: [],
  shortLists: [],
  nothing: null,
  maybeCount: null,
  byName: new Map(),
  byNumber: new Map(),
  parts: [],
  shapes: [],
};

/** `length` bytes, of which the first `high` are 255 and the others 1. */
const padded = (length: number, high: number) => new Uint8Array(length).fill(1).fill(255, 0, high);

const part = (partName: string, finish: Infer<typeof Finish>, widthMm: number) => {
  return { partName, finish, outerSize: { widthMm, heightMm: 300 } };
};

const short = [[], [0, 127], [128], [0, 255]].map((items) => Uint8Array.from(items));

export const samples: Record<string, Infer<typeof Sample>> = {
  empty,
  integers: {
    ...empty,
    isSet: true,
    unsigned: [255, 65_535, 2 ** 32 - 1, 2n ** 64n - 1n, 2n ** 128n - 1n],
    signed: [127, 32_767, 2 ** 31 - 1, 2n ** 63n - 1n, 2n ** 127n - 1n],
    wideNumbers: [0n, 127n, 128n, 255n, 256n, 65_535n, 65_536n, 2n ** 32n - 1n, 2n ** 32n, 2n ** 64n - 1n, 2n ** 64n],
    maybeCount: 0,
  },
  negatives: {
    ...empty,
    signed: [-128, -32_768, -(2 ** 31), -(2n ** 63n), -(2n ** 127n)],
    wideNumbers: [-1n, -(2n ** 53n) - 1n, -(2n ** 63n), -(2n ** 63n) - 1n],
  },
  floats: {
    ...empty,
    singles: [0, -0, 1, -1.5, 16_777_216, Infinity],
    doubles: [0, -0, 1, 0.1, 5e-324, Number.MAX_VALUE, Infinity, -Infinity],
  },
  strings: {
    ...empty,
    letters: ["\0", "a", "é", "\uffff", "😀", "\u{10ffff}"],
    texts: ["", "a\0b", "grüße", "😀", "\ufeffa", "x".repeat(128)],
  },
  packing: {
    ...empty,
    unsigned: [1, 2, 3, 4n, 255n],
    signed: [1, 2, 3, 128n, -1n],
    wideNumbers: [0n, 200n],
    blobs: [...short, padded(127, 1), padded(128, 1), padded(128, 2)],
    shortLists: [[], [1, 127], [1, 128], [255, 255], [255, 256]],
  },
  "long-packing": { ...empty, blobs: [padded(256, 2), padded(256, 3)] },
  nested: {
    ...empty,
    byName: new Map(Object.entries({ "": true, is_set: false, "\uffff": true, "😀": false })),
    byNumber: new Map<number, string>().set(-1, "minus").set(2, "two").set(10, "ten").set(200, "many"),
    parts: [part("lid", "high-gloss", 200), part("base", "matte", 1), part("", "high-gloss", 0)],
    shapes: [
      { tag: "singlePoint" },
      { tag: "circle", value: 7 },
      { tag: "lineSegment", value: [1, 2] },
      { tag: "lineSegment", value: [1, 200] },
      { tag: "roundedBox", value: { widthMm: 3, heightMm: 4 } },
      { tag: "singlePoint" },
    ],
  },
};
