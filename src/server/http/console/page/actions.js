// @ts-check
/** Administrative actions. The node authorizes each request itself. */

import { byId } from "./dom.js";
import { post } from "./live.js";

/** @typedef {import("./data.js").ClusterView} ClusterView */

/**
 * Transfers leadership of a cluster to another peer. Returns a message that describes the result.
 * @param {ClusterView} cluster
 * @param {string} to
 * @returns {Promise<string>}
 */
export async function transfer(cluster, to) {
  const { leader } = await post("transfer", { cluster: cluster.id, to });
  return `${leader} leads now.`;
}

/** A dialog that deletes a cluster once the user has typed its name. */
export class Deletion {
  /** @param {(cluster: ClusterView) => void} onDeleted */
  constructor(onDeleted) {
    this.dialog = byId("deletion", HTMLDialogElement);
    this.name = byId("deletion-name", HTMLInputElement);
    this.confirm = byId("deletion-confirm", HTMLButtonElement);
    this.error = byId("deletion-error", HTMLElement);
    this.onDeleted = onDeleted;
    /** @type {ClusterView | null} */
    this.cluster = null;
    this.isBusy = false;
    this.name.addEventListener("input", () => this.check());
    byId("deletion-cancel", HTMLButtonElement).addEventListener("click", () => this.dialog.close());
    this.dialog.addEventListener("submit", (event) => {
      event.preventDefault();
      void this.run();
    });
  }

  /** @param {ClusterView} cluster */
  ask(cluster) {
    this.cluster = cluster;
    byId("deletion-title", HTMLElement).textContent = `Delete ${cluster.name}?`;
    byId("deletion-wanted", HTMLElement).textContent = cluster.name;
    this.name.value = "";
    this.error.hidden = true;
    this.check();
    this.dialog.showModal();
    this.name.focus();
  }

  check() {
    this.confirm.disabled = this.isBusy || this.name.value !== this.cluster?.name;
  }

  async run() {
    const { cluster } = this;
    if (cluster === null || this.confirm.disabled) return;
    this.isBusy = true;
    this.check();
    try {
      await post("delete", { cluster: cluster.id, name: this.name.value });
      this.dialog.close();
      this.onDeleted(cluster);
    } catch (error) {
      this.error.textContent = error instanceof Error ? error.message : String(error);
      this.error.hidden = false;
    }
    this.isBusy = false;
    this.check();
  }
}
