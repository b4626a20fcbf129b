import { engine } from "#engine";

/** The limit of `getRandomValues` on the web, and of the host. */
const MAX_RANDOM_BYTES = 65_536;

export const crypto = {
  getRandomValues<View extends ArrayBufferView>(view: View): View {
    const type = ArrayBuffer.isView(view) ? Reflect.get(view, Symbol.toStringTag) : undefined;
    if (typeof type !== "string" || type.startsWith("Float") || type === "DataView") {
      throw new TypeError("getRandomValues fills a typed array of integers");
    }
    if (view.byteLength > MAX_RANDOM_BYTES) throw new RangeError(`at most ${MAX_RANDOM_BYTES} random bytes at a time`);
    new Uint8Array(view.buffer, view.byteOffset, view.byteLength).set(engine.randomBytes(view.byteLength));
    return view;
  },
  randomUUID(): string {
    const withVersion = (byte: number, at: number) =>
      at === 6 ? (byte & 15) | 64 : at === 8 ? (byte & 63) | 128 : byte;
    const digits = Array.from(engine.randomBytes(16), (byte, at) =>
      (withVersion(byte, at) + 256).toString(16).slice(1),
    );
    return digits.map((pair, at) => ([4, 6, 8, 10].includes(at) ? `-${pair}` : pair)).join("");
  },
};
