// @ts-check
/** The list of recent events, newest first. */

import { h, prose } from "./dom.js";
import { time } from "./format.js";
import { SEVERITIES, conditionIcon } from "./icons.js";

/** @typedef {import("./data.js").EventView} EventView */

/**
 * @param {EventView} event
 * @param {(node: string) => string} shorten
 * @param {number} nodeCount
 */
export function eventRow({ at_ms: at, cluster, nodes, severity, text }, shorten, nodeCount) {
  const { condition, word } = SEVERITIES[severity];
  return h(
    `li.event.${severity}`,
    {},
    h("time", { datetime: new Date(at).toISOString() }, time(at)),
    severity === "info"
      ? h("svg.icon.dot", { viewBox: "0 0 16 16", "aria-hidden": "true" }, h("circle", { cx: 8, cy: 8, r: 2 }))
      : conditionIcon(condition, word),
    h(
      "span.where",
      {},
      cluster === null ? null : h("b", {}, `${cluster} `),
      nodes.length > 1 && nodes.length === nodeCount
        ? "all nodes"
        : h("span.address", {}, nodes.map(shorten).join(" ")),
    ),
    h("span.text", {}, prose(text)),
  );
}
