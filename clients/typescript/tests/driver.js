// Connects this client to the conformance suite. ../../conformance/README.md describes the commands.

import { createInterface } from "node:readline";
import { WebSocket } from "ws";

import { Zraft } from "../dist/index.js";
import { LIMITS } from "../dist/limits.js";

/** @typedef {Record<string, any>} Command */

const CLUSTER = "seats";

/** A live query that delivers errors, like results, through `next`. */
class Live {
  #stopping = new AbortController();
  #answers;
  /** @type {Promise<IteratorResult<unknown>> | undefined} */
  #reading;
  /** @type {(error: unknown) => void} */
  #reject = () => {};

  /** @param {(options: { signal: AbortSignal, onError: (error: unknown) => void }) => AsyncGenerator<unknown, void>} begin */
  constructor(begin) {
    this.#answers = begin({ signal: this.#stopping.signal, onError: (error) => this.#reject(error) });
  }

  async next() {
    const { value } = await new Promise((resolve, reject) => {
      this.#reject = reject;
      // After `onError` the same read continues.
      this.#reading ??= this.#answers.next();
      this.#reading.then(resolve, reject);
    });
    this.#reading = undefined;
    return value;
  }

  async cancel() {
    this.#stopping.abort();
    await this.#answers.return();
  }
}

/** The client of one scenario. */
class Scenario {
  #settings = { ...LIMITS, token: "" };
  #zraft;
  /** @type {import("../dist/index.js").Session | undefined} */
  #session;
  /** @type {Map<string, Live>} */
  #live = new Map();

  /** @param {string[]} nodes */
  constructor(nodes) {
    const token = () => {
      if (this.#settings.token === null) return Promise.reject(new Error("the identity provider does not answer"));
      return this.#settings.token === "anonymous" ? undefined : this.#settings.token;
    };
    this.#zraft = new Zraft({ nodes, token, timeoutMs: 60_000, WebSocket, limits: this.#settings });
  }

  /** @param {Command} command */
  async run({ do: kind, name, function: target, arguments: args, ...options }) {
    const [zraft, session] = [this.#zraft, this.#session];
    switch (kind) {
      case "set":
        Object.assign(this.#settings, options);
        return;
      case "open":
        this.#session = await zraft.session(CLUSTER, options);
        return;
      case "call":
        return session?.call(target, args, options) ?? zraft.call(CLUSTER, target, args, options);
      case "query":
        return session?.query(target, args) ?? zraft.query(CLUSTER, target, args, options);
      case "live":
        this.#live.set(
          name,
          new Live((how) => session?.live(target, args, how) ?? zraft.live(CLUSTER, target, args, how)),
        );
        return;
      case "next":
        return this.#live.get(name)?.next();
      case "cancel":
        return this.#live.get(name)?.cancel();
      case "suspended":
        return session?.state === "suspended";
      case "close":
        return session?.close();
      case "finish":
        await Promise.all([...this.#live.values()].map((live) => live.cancel()));
        return session?.close();
      default:
        throw new Error(`there is no command '${kind}'`);
    }
  }
}

/**
 * Decodes the values that JSON cannot represent.
 *
 * @param {string} _
 * @param {any} value
 */
function revive(_, value) {
  if (value?.$float !== undefined) return Number(value.$float);
  if (value?.$bytes !== undefined) return Uint8Array.from(value.$bytes);
  if (value?.$set !== undefined) return new Set(value.$set);
  if (value?.$cycle !== undefined) value.$cycle = value;
  return value;
}

/** @type {Scenario | undefined} */
let scenario;
for await (const line of createInterface(process.stdin)) {
  const { id, ...command } = JSON.parse(line, revive);
  const answer = (/** @type {object} */ outcome) => console.log(JSON.stringify({ id, ...outcome }));
  if (command.do === "begin") scenario = new Scenario(command.nodes);
  Promise.resolve(command.do === "begin" ? null : scenario?.run(command)).then(
    (result) => answer({ result: result ?? null }),
    (error) => answer({ error: { detail: String(error), ...error } }),
  );
}
