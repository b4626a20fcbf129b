// @ts-check
/** What only administrators may see of an open cluster: `logs.rs` and `service.rs` produce it. */

import { post } from "./live.js";

/**
 * @typedef {object} LogLine
 * @property {number} time_ms
 * @property {"debug" | "info" | "warn" | "error"} level
 * @property {string} function
 * @property {string | null} caller
 * @property {number} index
 * @property {string} text
 */

/**
 * @typedef {object} Logs
 * @property {(LogLine & { count: number })[]} failures the latest of each cause, newest first
 * @property {LogLine[]} attempts the latest failed attempts of requests and pushes, newest first
 * @property {LogLine[]} lines newest first
 * @property {string[]} gaps what is missing
 */

/**
 * @typedef {object} Outline
 * @property {Record<string, { kind: string, callers: string } | null>} functions null without a description
 * @property {string[]} tables
 */

/**
 * @typedef {object} Page
 * @property {Record<string, unknown>[]} items as `zraft data` prints them
 * @property {number} index the entry that the page reflects
 * @property {string | null} next the cursor of the next page
 */

/** A response of the node, or the reason why the last request for it has failed. @template T */
export class Fetched {
  /** @type {T | null} */
  value = null;
  /** @type {string | null} */
  error = null;
  isLoading = false;

  /**
   * Does nothing while an earlier request is unanswered.
   * @param {string} path
   * @param {object} order
   */
  async load(path, order) {
    if (this.isLoading) return;
    this.isLoading = true;
    try {
      this.value = await post(path, order);
      this.error = null;
    } catch (error) {
      this.error = error instanceof Error ? error.message : String(error);
    }
    this.isLoading = false;
  }
}

/** The logs and the data of one cluster, and what the user has selected of them. */
export class Inspection {
  /** @type {Fetched<Logs>} */
  logs = new Fetched();
  /** @type {Fetched<Outline>} */
  outline = new Fetched();
  /** @type {Fetched<Page>} */
  page = new Fetched();
  /** @type {"logs" | "timers" | "table"} */
  shown = "logs";
  table = "";
  /** The cursors of the pages after the first, up to the current one. @type {string[]} */
  cursors = [];
  /** The component that the outline is of. */
  #component = "";

  /**
   * @param {string} cluster its ID
   * @param {() => void} onChange
   */
  constructor(cluster, onChange) {
    this.cluster = cluster;
    this.onChange = onChange;
  }

  /**
   * Fetches the logs again, and the outline after an upgrade. Rows stay as they are while the user reads them.
   * @param {import("./data.js").ClusterView} view
   */
  refresh({ backend, service }) {
    const { cluster, onChange, outline } = this;
    void this.logs.load("logs", { cluster }).then(onChange);
    if (service && !outline.isLoading && (backend !== this.#component || outline.error !== null)) {
      this.#component = backend;
      void outline.load("outline", { cluster }).then(onChange);
    }
  }

  /**
   * Shows the logs, or the first page of the timers or of a table.
   * @param {string} what
   * @param {string} table
   */
  show(what, table) {
    this.shown = what === "timers" || what === "table" ? what : "logs";
    this.table = table;
    this.cursors = [];
    this.page = new Fetched();
    this.reload();
  }

  /** @param {boolean} isForward */
  turn(isForward) {
    const next = this.page.value?.next;
    if (!isForward) void this.#load(this.cursors.slice(0, -1));
    else if (next) void this.#load([...this.cursors, next]);
  }

  reload() {
    void this.#load(this.cursors);
  }

  /**
   * Fetches the page that the cursors lead to. After a failure, the current page keeps its rows and its number.
   * @param {string[]} cursors
   */
  async #load(cursors) {
    const { page } = this;
    if (this.shown === "logs" || page.isLoading) return;

    const table = this.shown === "table" ? this.table : null;
    await page.load("rows", { cluster: this.cluster, table, after: cursors.at(-1) });
    // The user might have selected another table meanwhile.
    if (page === this.page && page.error === null) this.cursors = cursors;
    this.onChange();
  }
}
