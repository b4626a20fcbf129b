// @ts-check
/** The list of clusters: filtering, sorting, and each cluster's peers, lag and details. */

import { bar, fullness, sparkline } from "./charts.js";
import { component } from "./component.js";
import { h, prose } from "./dom.js";
import { duration, number, size } from "./format.js";
import { CONDITION_WORDS, ROLE_WORDS, conditionIcon, roleIcon } from "./icons.js";
import { fact } from "./nodes.js";

/** @typedef {import("./data.js").Cluster} Cluster */
/** @typedef {import("./data.js").ClusterView} ClusterView */
/** @typedef {import("./data.js").PeerView} PeerView */

/**
 * @typedef {object} Context
 * @property {number} now
 * @property {boolean} isAdmin
 * @property {(node: string) => string} shorten
 * @property {Set<string>} opened the IDs of the clusters whose details are shown
 * @property {Map<string, import("./inspection.js").Inspection>} inspections of open clusters, by their IDs
 * @property {Map<string, { text: string, isError: boolean, isBusy: boolean }>} results of actions, by the cluster's ID
 */

/** @typedef {{ search: string, which: string, order: string }} Filters */

const URGENCY = { down: 0, degraded: 1, changing: 2, fine: 3 };

/** A smaller lag is normal under load, because some entries are always in flight. */
const MIN_SHOWN_LAG = 1000;
const MIN_SHOWN_ARCHIVE_LAG_MS = 2000;

/** @type {Record<string, (one: Cluster, other: Cluster) => number>} */
const ORDERS = {
  trouble: (one, other) => URGENCY[one.view.condition] - URGENCY[other.view.condition],
  name: () => 0,
  rate: (one, other) => other.rate - one.rate,
  behind: (one, other) => other.behind - one.behind,
};

const names = new Intl.Collator("en", { numeric: true });

/**
 * Filters and sorts the clusters.
 * @param {Iterable<Cluster>} clusters
 * @param {Filters} filters
 */
export function select(clusters, { search, which, order }) {
  const words = search.toLowerCase().split(/\s+/).filter(Boolean);
  const matches = [...clusters].filter(({ view, rate }) => {
    if (which === "trouble" && view.condition === "fine") return false;
    if (which === "busy" && rate === 0) return false;
    const text = [view.name, view.id, ...view.peers.map(({ peer }) => peer)].join(" ").toLowerCase();
    return words.every((word) => text.includes(word));
  });
  const byName = (/** @type {Cluster} */ one, /** @type {Cluster} */ other) =>
    names.compare(one.view.name, other.view.name) || (one.view.id < other.view.id ? -1 : 1);
  const compare = ORDERS[order] ?? ORDERS.trouble;
  return matches.sort((one, other) => compare(one, other) || byName(one, other));
}

/** @param {string} peer */
const nodeOf = (peer) => peer.slice(peer.indexOf("@") + 1);

/**
 * Draws a bar for a peer's share of the leader's log. The gap grows with the logarithm of its lag.
 * @param {PeerView} peer
 */
function track({ role, behind = 0 }) {
  const isGone = role === "silent" || role === "missing" || role === "unknown";
  const gap = behind < 10 ? 0 : Math.min(96, 14 * Math.log10(behind));
  return bar(isGone ? 0 : 100 - gap);
}

/** @param {number} behind */
const lag = (behind) => `${number(behind)} behind`;

/** Only a leader knows the archive. @param {ClusterView} view */
function archiveState({ archive, peers }) {
  if (archive === undefined) return peers.some(({ role }) => role === "leader") ? "off" : "unknown";
  const { target, index, lag_ms: lagMs, is_failing: isFailing } = archive;
  const parts = [
    target,
    index === null ? "nothing to restore yet" : `up to entry ${number(index)}`,
    lagMs >= MIN_SHOWN_ARCHIVE_LAG_MS ? `${duration(lagMs)} behind` : null,
    isFailing ? "failing" : null,
  ];
  return parts.filter(Boolean).join(", ");
}

/**
 * @param {Cluster} cluster
 * @param {Context} context
 */
export function clusterRow(cluster, context) {
  const { view, rate, rates } = cluster;
  const { condition, id, name, peers, problems } = view;
  const isOpen = context.opened.has(id);
  // The row already shows the cluster's name, so identify peers by their node. Commands are left to the details.
  const hint = peers.reduce(
    (text, { peer }) => text.replaceAll(peer, context.shorten(nodeOf(peer))),
    problems[0]?.replace(/: [^:]*`.*/, "") ?? "",
  );
  return h(
    `li.cluster.${condition}`,
    { "data-key": id },
    h(
      "button.row",
      {
        type: "button",
        "data-action": "toggle",
        "data-cluster": id,
        "aria-expanded": String(isOpen),
        "aria-controls": `details-${id}`,
      },
      h(
        "span.name",
        {},
        conditionIcon(condition, CONDITION_WORDS[condition]),
        h("b", {}, name),
        hint ? h("span.hint", {}, hint) : null,
      ),
      h(
        "span.peers",
        {},
        peers.map((peer) => {
          const { behind = 0, role } = peer;
          return h(
            `span.peer.${role}`,
            { "data-key": peer.peer },
            h(
              "span.who",
              {},
              roleIcon(role),
              h("span", {}, context.shorten(nodeOf(peer.peer))),
              h("span.unseen", {}, ` ${ROLE_WORDS[role]} `),
              behind >= MIN_SHOWN_LAG ? h("small", {}, lag(behind)) : null,
            ),
            track(peer),
          );
        }),
      ),
      h(
        "span.rate",
        {},
        sparkline(rates),
        view.is_idle ? h("small", {}, "idle") : h("span", {}, number(rate), h("small", {}, " entries/s")),
      ),
      h("svg.chevron", { viewBox: "0 0 12 12", "aria-hidden": "true" }, h("path", { d: "M2.5 4.5 6 8l3.5-3.5" })),
    ),
    h("div.details", { id: `details-${id}`, hidden: !isOpen }, isOpen ? details(view, context) : null),
  );
}

/**
 * @param {ClusterView} view
 * @param {Context} context
 */
function details(view, { now, isAdmin, inspections, results }) {
  const { id, name, peers, problems, service, snapshot, memory } = view;
  const result = results.get(id);
  const isBusy = result?.isBusy ?? false;
  const state = (/** @type {PeerView} */ { role, behind = 0, change, snapshot: sent }) =>
    [
      ROLE_WORDS[role],
      change,
      sent ? `receives a snapshot: ${size(sent.done_bytes)} of ${size(sent.total_bytes)}` : null,
      role === "follower" || role === "candidate" ? (behind > 0 ? lag(behind) : "has all entries") : null,
    ]
      .filter(Boolean)
      .join(", ");
  const mayLead = (/** @type {PeerView} */ { role, change }) => role === "follower" && change === undefined;
  return [
    problems.length > 0
      ? h(
          "ul.problems",
          {},
          problems.map((problem) => h("li", {}, prose(problem))),
        )
      : null,
    h(
      `ul.members${isAdmin ? ".with-actions" : ""}`,
      { "aria-label": `Peers of ${name}` },
      peers.map((peer) =>
        h(
          `li.${peer.role}`,
          { "data-key": peer.peer },
          roleIcon(peer.role),
          h("span.address", {}, peer.peer === `${name}@${nodeOf(peer.peer)}` ? nodeOf(peer.peer) : peer.peer),
          h("span.what", {}, state(peer)),
          track(peer),
          isAdmin && mayLead(peer)
            ? h(
                "button",
                {
                  type: "button",
                  "data-action": "transfer",
                  "data-cluster": id,
                  "data-to": peer.peer,
                  disabled: isBusy,
                  "aria-label": `Make leader: ${peer.peer}`,
                },
                "Make leader",
              )
            : null,
        ),
      ),
    ),
    h(
      "dl",
      {},
      fact("Committed", `entry ${number(view.committed)}, term ${number(view.term)}`),
      fact("Log", `${number(view.log_entries)} entries kept`),
      fact(
        "Snapshot",
        snapshot === null
          ? "none yet"
          : `entry ${number(snapshot.index)}, ${size(snapshot.bytes)}, ${duration(now - snapshot.time_ms)} old`,
      ),
      service ? fact("State", ...fullness(service.state_bytes, service.quota_bytes)) : null,
      service ? null : fact("Memory", ...(memory ? fullness(memory.used_bytes, memory.budget_bytes) : ["not loaded"])),
      fact("Archive", archiveState(view)),
      service ? fact("Timers", `${number(service.timers)}, ${number(service.failing_timers)} failing`) : null,
      fact("Sessions", number(view.sessions)),
      fact("Feature level", number(view.feature_level)),
      fact(service ? "Service" : "Backend", h("code", { title: view.backend }, `${view.backend.slice(0, 16)}…`)),
      fact("Cluster ID", h("code", {}, id)),
    ),
    ...component(view, inspections.get(id)),
    result ? h(`p.result${result.isError ? ".error" : ""}`, {}, result.text) : null,
    isAdmin
      ? h(
          "p.actions",
          {},
          h(
            "button.danger",
            { type: "button", "data-action": "delete", "data-cluster": id, disabled: isBusy },
            "Delete the cluster…",
          ),
        )
      : null,
  ];
}
