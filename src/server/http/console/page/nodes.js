// @ts-check
/** A card for each node. */

import { fullness, sparkline } from "./charts.js";
import { h, prose } from "./dom.js";
import { count, duration, latency, number, size, time } from "./format.js";
import { conditionIcon } from "./icons.js";

/** @typedef {import("./data.js").NodeView} NodeView */

/**
 * The cards, with those of each zone together.
 * @param {NodeView[]} nodes
 * @param {{ now: number, servedBy: string }} context
 */
export function nodesByZone(nodes, context) {
  const sorted = [...nodes].sort((one, other) => (one.zone ?? "").localeCompare(other.zone ?? ""));
  return sorted.map((node) => nodeCard(node, context));
}

/**
 * @param {NodeView} node
 * @param {{ now: number, servedBy: string }} context
 */
function nodeCard(node, { now, servedBy }) {
  const { answered_ms: answered, condition } = node;
  const isKnown = condition !== "down" && node.version !== null;
  const state = {
    down: answered === null ? "No answer" : `No answer since ${time(answered)}`,
    degraded: "Needs attention",
    changing: node.version === null ? "Connecting" : "Starting",
    fine: "Answers",
  }[condition];
  const requests = node.requests.at(-1) ?? 0;
  return h(
    `li.card.${condition}`,
    { "data-key": node.node },
    h("h3", {}, h("span.address", {}, node.node), node.node === servedBy ? h("span.tag", {}, "this page") : null),
    h("p.state", {}, conditionIcon(condition), state, node.zone ? h("span.tag.zone", {}, `zone ${node.zone}`) : null),
    node.problems.length > 0
      ? h(
          "ul.problems",
          {},
          node.problems.map((problem) => h("li", {}, prose(problem))),
        )
      : null,
    isKnown
      ? h(
          "dl",
          {},
          fact("Leads", `${number(node.leaders)} of ${count(node.peers, "cluster")}`),
          fact("Requests", `${number(requests)} per second`, sparkline(node.requests)),
          fact("Memory", ...memory(node)),
          fact("Disk", node.disk_free_bytes === null ? "unknown" : `${size(node.disk_free_bytes)} free`),
          fact("Disk sync", node.fsync_p99_ms === null ? "idle" : `${latency(node.fsync_p99_ms)} p99`),
          fact("Certificate", certificate(node.certificate_expires_ms, now)),
          fact("Version", `${node.version}, ${node.engine}`),
        )
      : null,
  );
}

/**
 * @param {string} name
 * @param {...import("./dom.js").Child} value
 */
export const fact = (name, ...value) => h("div", {}, h("dt", {}, name), h("dd", {}, ...value));

/** @param {NodeView} node */
function memory({ memory_used_bytes: used, memory_limit_bytes: limit }) {
  if (used === null) return ["unknown"];
  return limit ? fullness(used, limit) : [`${size(used)}, no limit`];
}

/**
 * @param {number | null} expires
 * @param {number} now
 */
function certificate(expires, now) {
  if (expires === null) return "unknown";
  return expires > now ? `${duration(expires - now)} left` : "expired";
}
