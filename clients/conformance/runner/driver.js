// Controls a driver: a child process that wraps a client and executes one JSON command per line.

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";

/** @typedef {{ result?: unknown, error?: unknown }} Outcome */

export class Driver {
  #process;
  #lastId = 0;
  /** @type {Map<number, (outcome: Outcome) => void>} */
  #waiting = new Map();
  /** @type {Promise<Outcome>} */
  #exit;

  /**
   * @param {string} program
   * @param {string[]} args
   */
  constructor(program, args) {
    this.#process = spawn(program, args, { stdio: ["pipe", "pipe", "inherit"] });
    this.#exit = new Promise((resolve) => {
      const exited = (/** @type {unknown} */ cause) =>
        resolve({ error: { detail: `the driver has exited: ${cause}` } });
      this.#process.on("exit", exited).on("error", exited).stdin.on("error", exited);
    });
    createInterface(this.#process.stdout).on("line", (line) => {
      const { id, ...outcome } = JSON.parse(line);
      this.#waiting.get(id)?.(outcome);
      this.#waiting.delete(id);
    });
  }

  /**
   * Starts a command.
   *
   * @param {object} command
   * @returns {Promise<Outcome>}
   */
  start(command) {
    this.#lastId += 1;
    this.#process.stdin.write(`${JSON.stringify({ ...command, id: this.#lastId })}\n`);
    return Promise.race([new Promise((resolve) => this.#waiting.set(this.#lastId, resolve)), this.#exit]);
  }

  /**
   * Returns the result of a command that must succeed.
   *
   * @param {object} command
   */
  async run(command) {
    const { result, error } = await this.start(command);
    if (error !== undefined) throw new Error(JSON.stringify(error));
    return result;
  }

  stop() {
    this.#process.kill();
  }
}

/**
 * Fails if the work takes longer than `ms`.
 *
 * @param {Promise<unknown>} work
 * @param {number} ms
 */
export function inTime(work, ms) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error("it did not happen")), ms);
    work.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}
