/** Maximum size of an event, in characters. A result can take 16 MiB, and more as JSON. */
const MAX_CHARS = 128 << 20;

/** A server-sent event (`text/event-stream`). */
export interface ServerEvent {
  /** The event type, which is empty for ordinary events. */
  name: string;
  data: string;
}

/** Parses events incrementally from chunks of any size. */
export class EventParser {
  /** The chunks of the current, incomplete line. */
  #parts: string[] = [];
  #chars = 0;
  #name = "";
  #data: string[] = [];

  push(part: string): ServerEvent[] {
    this.#chars += part.length;
    if (this.#chars > MAX_CHARS) throw new RangeError(`an answer has more than ${MAX_CHARS} characters`);
    this.#parts.push(part);
    if (!part.includes("\n")) return [];
    const lines = this.#parts.join("").split("\n");
    this.#parts = [lines.pop() ?? ""];
    return lines.flatMap((line) => this.#line(line.replace(/\r$/, "")));
  }

  #line(line: string): ServerEvent[] {
    if (line !== "") {
      const [, name, value = ""] = /^([^:]*)(?:: ?(.*))?$/s.exec(line) ?? [];
      if (name === "event") this.#name = value;
      if (name === "data") this.#data.push(value);
      return [];
    }
    const event = { name: this.#name, data: this.#data.join("\n") };
    const isEvent = this.#data.length > 0;
    this.#name = "";
    this.#data = [];
    this.#chars = 0;
    return isEvent ? [event] : [];
  }
}
