// Connects this client to the conformance suite. ../../conformance/README.md describes the commands.

import { once } from "node:events";
import { createInterface } from "node:readline";
import { WebSocket } from "ws";

import { Zraft } from "../dist/index.js";
import { LIMITS } from "../dist/limits.js";

/** @typedef {Record<string, any>} Command */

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
  #cluster;
  /** @type {import("../dist/index.js").Session | undefined} */
  #session;
  /** @type {Map<string, Live>} */
  #live = new Map();
  /** @type {Map<string, import("../dist/index.js").EventStream>} */
  #streams = new Map();
  /** @type {string | undefined} The method of the client that `use` has chosen. */
  #backend;
  /** @type {Map<string, import("../dist/index.js").Lock>} */
  #locks = new Map();

  /**
   * @param {string[]} nodes
   * @param {string} cluster
   */
  constructor(nodes, cluster) {
    this.#cluster = cluster;
    const token = () => {
      if (this.#settings.token === null) return Promise.reject(new Error("the identity provider does not answer"));
      return this.#settings.token === "anonymous" ? undefined : this.#settings.token;
    };
    this.#zraft = new Zraft({ nodes, token, timeoutMs: 60_000, WebSocket, shareSocket: false, limits: this.#settings });
  }

  /** @param {Command} command */
  async run({ do: kind, name, function: target, arguments: args, ...options }) {
    const [zraft, cluster, session, stream] = [this.#zraft, this.#cluster, this.#session, this.#streams.get(name)];
    if (this.#backend !== undefined && ["open", "call", "query", "live"].includes(kind)) {
      return this.#runOnBackend(this.#backend, kind, name, target, args ?? [], options);
    }
    switch (kind) {
      case "use":
        this.#backend = name;
        return;
      case "set":
        Object.assign(this.#settings, options);
        return;
      case "open":
        this.#session = await zraft.session(cluster, options);
        return;
      case "call":
        return session?.call(target, args, options) ?? zraft.call(cluster, target, args, options);
      case "query":
        return session?.query(target, args) ?? zraft.query(cluster, target, args, options);
      case "live":
        this.#live.set(
          name,
          new Live((how) => session?.live(target, args, how) ?? zraft.live(cluster, target, args, how)),
        );
        return;
      case "follow":
        this.#streams.set(name, await zraft.events(cluster, options.stream, { after: options.after }));
        return;
      case "cursor":
        return stream?.cursor;
      case "next":
        return stream ? (await stream.next()).value : this.#live.get(name)?.next();
      case "cancel":
        return stream ? stream.close() : this.#live.get(name)?.cancel();
      case "suspended":
        return session?.state === "suspended";
      case "close":
        return session?.close();
      case "finish":
        for (const each of this.#streams.values()) each.close();
        await Promise.all([...this.#live.values()].map((live) => live.cancel()));
        return session?.close();
      default:
        throw new Error(`there is no command '${kind}'`);
    }
  }

  /**
   * @param {string} backend
   * @param {string} kind
   * @param {string} name
   * @param {string} method
   * @param {any[]} args
   * @param {Command} options
   */
  async #runOnBackend(backend, kind, name, method, args, options) {
    const target = this.#session ?? (await /** @type {any} */ (this.#zraft)[backend](this.#cluster, options));
    if (kind === "open") {
      this.#session = backend === "locks" ? target : await target.session(options);
      return;
    }
    if (kind === "live") {
      this.#live.set(name, new Live((how) => target[method](...args, how)));
      return;
    }
    const lock = this.#locks.get(args[0]);
    switch (method) {
      case "id":
        return target.id;
      case "acquire":
      case "tryAcquire":
        this.#locks.set(name, await target[method](...args, options));
        return this.#locks.get(name)?.token;
      case "release":
        return lock?.release();
      case "isLost":
        return lock?.signal.aborted;
      case "waitLost":
        return lock && (lock.signal.aborted || once(lock.signal, "abort").then(() => true));
      default:
        return target[method](...args, ...(Object.keys(options).length > 0 ? [options] : []));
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
  if (value?.$zeros !== undefined) return new Uint8Array(value.$zeros);
  if (value?.$set !== undefined) return new Set(value.$set);
  if (value?.$cycle !== undefined) value.$cycle = value;
  return value;
}

/**
 * Encodes bytes as a string with one character for each.
 *
 * @param {string} _
 * @param {unknown} value
 */
function plain(_, value) {
  return value instanceof Uint8Array ? String.fromCharCode(...value) : value;
}

/** @type {Scenario | undefined} */
let scenario;
for await (const line of createInterface(process.stdin)) {
  const { id, ...command } = JSON.parse(line, revive);
  const answer = (/** @type {object} */ outcome) => console.log(JSON.stringify({ id, ...outcome }, plain));
  if (command.do === "begin") scenario = new Scenario(command.nodes, command.cluster);
  Promise.resolve(command.do === "begin" ? null : scenario?.run(command)).then(
    (result) => answer({ result: result ?? null }),
    (error) => answer({ error: { detail: String(error), ...error } }),
  );
}
