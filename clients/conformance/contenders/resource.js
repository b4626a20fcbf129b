// A resource that checks fencing tokens, and records what a correct lock would never let happen.

export class Resource {
  /** @type {string[]} */
  violations = [];
  accepted = 0;
  /** The requests of holders that had already lost the lock. A correct lock allows them. */
  fenced = 0;
  /** The number of grants that were used. */
  grants = 0;
  #highest = 0;
  /** @type {Map<number, { name: string, step: number }>} The last request with each token. */
  #uses = new Map();

  /**
   * Handles the request "TOKEN NAME STEP". Returns its step if it is accepted.
   *
   * Accepted tokens never fall, so holders can interleave only by sharing a token.
   *
   * @param {string} request
   */
  use(request) {
    const [, digits, name, number] = /^(\d+) (\S+) (\d+)$/.exec(request) ?? [];
    if (name === undefined) {
      this.violations.push(`a request cannot be read: ${request}`);
      return undefined;
    }

    const [token, step] = [Number(digits), Number(number)];
    const last = this.#uses.get(token);
    this.#uses.set(token, { name, step });
    if (last === undefined) this.grants += 1;
    else if (last.name !== name) this.violations.push(`${last.name} and ${name} interleave with the token ${token}`);
    else if (step <= last.step) this.violations.push(`${name} was granted the token ${token} twice`);

    if (token < this.#highest) {
      this.fenced += 1;
      return undefined;
    }
    this.#highest = token;
    this.accepted += 1;
    return step;
  }
}
