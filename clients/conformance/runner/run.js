// One run of a scenario. README.md describes the steps.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { inTime } from "./driver.js";
import { Exchange, Handshake, Nodes, Socket } from "./nodes.js";
import { check, expand, show } from "./values.js";

/** @typedef {Record<string, any>} Step Its first member names its kind. */

/** Only a failing step reaches this timeout. */
const STEP_TIMEOUT_MS = 30_000;

/** No timeout expires unless a scenario shortens it, so a slow machine cannot change the outcome. */
const LIMITS = { tickMs: 20, firstPauseMs: 2, silenceMs: 60_000, connectMs: 60_000, streamSilenceMs: 60_000 };

/** The cursor and the time of a stream's entry are made of these and its index. */
const [TIMELINE, EPOCH_MS] = ["5f0c2a9e41d7b386", 1_798_632_000_000];

export class Run {
  #driver;
  #fragments;
  /** @type {Record<string, unknown>} */
  #variables;
  #nodes = new Nodes();
  /** @type {Map<string, Promise<import("./driver.js").Outcome>>} */
  #outcomes = new Map();
  /** @type {Exchange | Handshake | Socket | undefined} The latest connection. */
  #current;
  /** When a step last ended a connection. */
  #endedAt = 0;
  /** Whether the steps specify exactly what the client sends. */
  #isExact = true;

  /**
   * @param {import("./driver.js").Driver} driver
   * @param {Record<string, Step[]>} fragments
   * @param {Record<string, unknown>} variables
   */
  constructor(driver, fragments, variables) {
    this.#driver = driver;
    this.#fragments = fragments;
    this.#variables = { version: 2, ...variables };
  }

  /**
   * @param {number} nodeCount
   * @param {Step[]} steps
   */
  async play(nodeCount, steps) {
    try {
      const nodes = await Promise.all(Array.from({ length: nodeCount }, () => this.#nodes.add()));
      await inTime(this.#driver.run({ do: "begin", nodes, cluster: "seats" }), STEP_TIMEOUT_MS);
      await this.#steps([{ set: { ...LIMITS, token: "secret" } }, ...steps]);
      if (this.#isExact)
        check(
          this.#nodes.arrivals.items.map(({ request }) => request.url),
          [],
        );
      this.#checkAllReceived();
      await inTime(this.#driver.run({ do: "finish" }), STEP_TIMEOUT_MS);
    } finally {
      this.#nodes.stop();
    }
  }

  /** @param {Step[]} steps */
  async #steps(steps) {
    for (const step of steps) {
      if ("include" in step) {
        await this.#steps(this.#fragments[step.include] ?? assert.fail(`there is no fragment '${step.include}'`));
      } else if ("repeat" in step) {
        for (let round = 0; round < expand(step.repeat, this.#variables); round += 1) await this.#steps(step.steps);
      } else {
        await inTime(this.#clientStep(expand(step, this.#variables)), STEP_TIMEOUT_MS).catch((error) => {
          throw new Error(`at ${show(step)}: ${error.message}`);
        });
      }
    }
  }

  /** @param {Step} step */
  async #clientStep(step) {
    const [[kind, value] = [], ...rest] = Object.entries(step);
    const members = Object.fromEntries(rest);
    switch (kind) {
      case "open":
      case "call":
      case "query":
      case "follow":
      case "next":
        return this.#outcomes.set(value, this.#driver.start({ do: kind, name: value, ...members }));
      case "use":
      case "live":
      case "cancel":
      case "close":
        return this.#driver.run({ do: kind, name: value, ...members });
      case "set":
        return this.#driver.run({ do: kind, ...value });
      case "let":
        return Object.assign(this.#variables, value);
      case "expect": {
        const outcome = await (this.#outcomes.get(value) ?? assert.fail("nothing of that name was started"));
        return check(outcome, members);
      }
      case "suspended":
        return this.#untilResult({ do: kind }, value);
      case "cursor":
        return this.#untilResult({ do: kind, name: value }, members.is);
      default:
        return this.#nodeStep(kind, value, members);
    }
  }

  /**
   * @param {string | undefined} kind
   * @param {any} value
   * @param {Step} members
   */
  async #nodeStep(kind, value, members) {
    switch (kind) {
      case "request": {
        const exchange = await this.#arrival(Exchange, members);
        if (members.as !== undefined) this.#variables[members.as] = exchange.request.headers["idempotency-key"];
        return check(exchange.describe(), value);
      }
      case "respond":
        return this.#the(Exchange).respond(value);
      case "events":
        return this.#the(Exchange).stream(value.map(eventText).join(""), members.gzip === true);
      case "accept":
        this.#current = (await this.#arrival(Handshake, members)).accept(value);
        return;
      case "acceptUntil":
        return this.#until(value, this.#nodes.arrivals, (next) => next instanceof Handshake && next.accept(2));
      case "refuseUntil":
        this.#nodes.refusal = members.problem;
        return this.#until(
          value,
          this.#nodes.arrivals,
          (next) => next instanceof Handshake && next.refuse(members.problem),
        );
      case "answerUntil": {
        const socket = this.#the(Socket);
        return this.#until(value, socket.messages, ({ id, query }) => query && socket.send({ id, ...members }));
      }
      case "refuse":
        this.#nodes.refusal = value;
        return (await this.#arrival(Handshake, members)).refuse(value);
      case "ignore":
        return this.#arrival(Handshake, members);
      case "receive": {
        const message = await this.#the(Socket).messages.take();
        if (members.as !== undefined) this.#variables[members.as] = message.id;
        return check(message, value);
      }
      case "send":
        return this.#the(Socket).send(value);
      case "pinged":
        this.#the(Socket).pings.items.length = 0;
        for (let count = 0; count < value; count += 1) check(await this.#the(Socket).pings.take(), { id: 0 });
        return;
      case "mute":
        this.#the(Socket).isMuted = true;
        return;
      case "end":
        this.#endedAt = performance.now();
        return this.#established().end(value);
      case "drop":
        this.#endedAt = performance.now();
        return this.#established().drop();
      case "kill":
        return this.#nodes.kill(this.#established().node);
      case "closed":
        check(await this.#established().closed, value);
        return members.afterMs !== undefined && checkElapsed(this.#the(Socket).sentAt, members.afterMs);
      default:
        throw new Error("there is no such step");
    }
  }

  /**
   * Repeats a command until it has this result.
   *
   * @param {object} command
   * @param {unknown} result
   */
  async #untilResult(command, result) {
    while ((await this.#driver.run(command)) !== result) await sleep(5, undefined, { ref: false });
  }

  /**
   * Handles everything that arrives, until the named operation has an outcome.
   *
   * @template T
   * @param {string} name
   * @param {{ take(): Promise<T> }} inbox
   * @param {(item: T) => unknown} handle
   */
  async #until(name, inbox, handle) {
    this.#isExact = false;
    const done = Promise.resolve(this.#outcomes.get(name)).then(() => undefined);
    for (;;) {
      const next = await Promise.race([done, inbox.take()]);
      if (next === undefined) return;
      handle(next);
    }
  }

  /**
   * Waits for the client's next request or handshake.
   *
   * @template T
   * @param {new (...args: any[]) => T} type
   * @param {Step} members
   */
  async #arrival(type, { at, token, afterMs }) {
    const next = await this.#nodes.arrivals.take();
    this.#checkAllReceived();
    if (at !== undefined) check(next.node === this.#current?.node ? "same" : "other", at);
    if (afterMs !== undefined) checkElapsed(this.#endedAt, afterMs);
    this.#current = next;
    if (token !== undefined) check(this.#the(Handshake).token, token);
    return this.#the(type);
  }

  #checkAllReceived() {
    if (this.#isExact && this.#current instanceof Socket) check(this.#current.messages.items, []);
  }

  #established() {
    return this.#current instanceof Socket ? this.#current : this.#the(Exchange);
  }

  /**
   * @template T
   * @param {new (...args: any[]) => T} type
   * @returns {T}
   */
  #the(type) {
    if (this.#current instanceof type) return this.#current;
    throw new Error(`the latest connection is no ${type.name}, but ${this.#current?.constructor.name}`);
  }
}

/** @param {{ result?: unknown, problem?: unknown, text?: string, progress?: string, entry?: number }} event */
function eventText({ result, problem, text, progress, entry, ...members }) {
  if (problem !== undefined) return `event: problem\ndata: ${JSON.stringify(problem)}\n\n`;
  if (progress !== undefined) return `event: progress\nid: ${progress}\ndata: {"cursor":"${progress}"}\n\n`;
  if (entry !== undefined) {
    const message = { cursor: `${TIMELINE}-${entry}`, index: entry, time_ms: EPOCH_MS + entry, ...members };
    return `id: ${message.cursor}\ndata: ${JSON.stringify(message)}\n\n`;
  }
  return text ?? `id: 7\ndata: ${JSON.stringify(result)}\n\n`;
}

/**
 * Checks only a lower bound, which a slow machine cannot violate.
 *
 * @param {number} since
 * @param {number} minMs
 */
function checkElapsed(since, minMs) {
  const elapsedMs = performance.now() - since;
  assert.ok(elapsedMs >= minMs, `the client has waited only ${Math.floor(elapsedMs)} ms`);
}
