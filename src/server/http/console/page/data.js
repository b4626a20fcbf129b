// @ts-check
/** The data that the node sends, and the page's copy of it. `overview.rs` and its sibling modules produce it. */

/** @typedef {"down" | "degraded" | "changing" | "fine"} Condition */

/**
 * @typedef {object} PeerView
 * @property {string} peer `name@host:port`
 * @property {"leader" | "follower" | "candidate" | "silent" | "missing" | "unknown"} role
 * @property {number} [behind] the number of the leader's entries that it has not acknowledged
 * @property {"joining" | "leaving"} [change]
 * @property {{ done_bytes: number, total_bytes: number }} [snapshot] the progress of a snapshot transfer to it
 */

/**
 * @typedef {object} ClusterView
 * @property {string} id
 * @property {string} name
 * @property {Condition} condition
 * @property {string[]} problems
 * @property {number} term
 * @property {number} committed
 * @property {number} log_entries
 * @property {number} sessions
 * @property {boolean} is_idle
 * @property {boolean} refuses_writes
 * @property {string} backend
 * @property {number} feature_level
 * @property {{ index: number, bytes: number | null, time_ms: number } | null} snapshot
 * @property {{ state_bytes: number, quota_bytes: number, timers: number, failing_timers: number }} [service]
 * @property {{ used_bytes: number, budget_bytes: number }} [memory] that of a backend, while it is loaded
 * @property {{ target: string, index: number | null, lag_ms: number, is_failing: boolean }} [archive]
 * @property {FunctionView[]} [functions] those that have been called
 * @property {PeerView[]} peers
 */

/**
 * @typedef {object} FunctionView
 * @property {string} name
 * @property {"command" | "query"} kind
 * @property {number} calls
 * @property {number} errors
 * @property {number} failures
 * @property {boolean} is_failing whether a call has failed in the last few minutes
 * @property {number} mean_ms
 * @property {number | null} p99_bound_ms
 * @property {number} fuel_per_call
 */

/**
 * @typedef {object} NodeView
 * @property {string} node
 * @property {string | null} zone
 * @property {Condition} condition
 * @property {string[]} problems
 * @property {number | null} answered_ms
 * @property {string | null} version
 * @property {string | null} engine
 * @property {number | null} certificate_expires_ms
 * @property {number} peers
 * @property {number} leaders
 * @property {number[]} requests per second, oldest first
 * @property {number | null} fsync_p99_ms
 * @property {number | null} memory_used_bytes
 * @property {number | null} memory_limit_bytes zero for none
 * @property {number | null} disk_free_bytes
 */

/**
 * @typedef {object} Load
 * @property {number[]} at_ms
 * @property {number[]} writes
 * @property {number[]} queries
 * @property {(number | null)[]} write_p50_ms
 * @property {(number | null)[]} write_p99_ms
 * @property {(number | null)[]} query_p50_ms
 * @property {(number | null)[]} query_p99_ms
 */

/**
 * @typedef {object} EventView
 * @property {number} at_ms
 * @property {string[]} nodes the nodes that recorded it
 * @property {"info" | "warning" | "error"} severity
 * @property {string | null} cluster
 * @property {string} text
 */

/**
 * @typedef {object} Changes The changes since the version that the page requested.
 * @property {number} version
 * @property {boolean} is_whole whether `clusters` has all clusters
 * @property {number} time_ms
 * @property {string} served_by
 * @property {{ identity: string | null, is_admin: boolean, may_inspect: boolean }} visitor
 * @property {NodeView[]} nodes
 * @property {Load} load
 * @property {ClusterView[]} clusters
 * @property {EventView[]} [events]
 */

/** The number of rate samples kept per cluster. */
const MAX_RATES = 60;

/** A cluster's latest view from the node, and the commit rates that the page derives from it. */
export class Cluster {
  /** @param {ClusterView} view */
  constructor(view) {
    this.view = view;
    /** @type {number[]} committed entries per second, oldest first */
    this.rates = [];
    this.committed = view.committed;
  }

  get rate() {
    return this.rates.at(-1) ?? 0;
  }

  /** The lag of its slowest peer, in entries. */
  get behind() {
    return Math.max(0, ...this.view.peers.map((peer) => peer.behind ?? 0));
  }

  /** @param {number} seconds since the last measurement */
  measure(seconds) {
    this.rates.push(Math.max(0, this.view.committed - this.committed) / seconds);
    if (this.rates.length > MAX_RATES) this.rates.shift();
    this.committed = this.view.committed;
  }
}

/** The page's copy of the state of all nodes and clusters. */
export class Overview {
  /** @param {Changes} first */
  constructor(first) {
    this.latest = first;
    /** @type {Map<string, Cluster>} */
    this.clusters = new Map();
    /** @type {EventView[]} */
    this.events = [];
    this.apply(first);
  }

  /** @param {Changes} changes */
  apply(changes) {
    const seconds = (changes.time_ms - this.latest.time_ms) / 1000;
    this.latest = changes;
    this.events = changes.events ?? this.events;
    const before = this.clusters;
    if (changes.is_whole) this.clusters = new Map();
    for (const view of changes.clusters) {
      const cluster = before.get(view.id);
      if (cluster) cluster.view = view;
      this.clusters.set(view.id, cluster ?? new Cluster(view));
    }
    if (seconds <= 0) return;
    for (const cluster of this.clusters.values()) cluster.measure(seconds);
  }
}
