// @ts-check
/** Icons. Each is either shown next to a text label, or has an accessible name. */

import { h } from "./dom.js";

/** @typedef {import("./data.js").Condition} Condition */
/** @typedef {import("./data.js").PeerView["role"]} Role */

/** @type {Record<Condition, string>} */
export const CONDITION_WORDS = { down: "Does not serve", degraded: "Degraded", changing: "Changing", fine: "Serves" };

/** @type {Record<Condition, string>} */
const CONDITION_PATHS = {
  down: "M5.2 1.5h5.6l3.7 3.7v5.6l-3.7 3.7H5.2l-3.7-3.7V5.2zM5.7 5.7l4.6 4.6M10.3 5.7l-4.6 4.6",
  degraded: "M8 1.9 14.6 13.7H1.4zM8 6.2v3.6M8 11.6v.2",
  changing: "M13.7 8a5.7 5.7 0 0 1-10.3 3.4M2.3 8a5.7 5.7 0 0 1 10.3-3.4M12.9 1.6v3.2H9.7M3.1 14.4v-3.2h3.2",
  fine: "M2.6 8.6 6.2 12.2 13.4 4.4",
};

/**
 * @param {Condition} condition
 * @param {string} [name] the accessible name; omit it if the icon has a visible label
 */
export function conditionIcon(condition, name) {
  const label = name ? { role: "img", "aria-label": name } : { "aria-hidden": "true" };
  return h(`svg.icon.${condition}`, { viewBox: "0 0 16 16", ...label }, h("path", { d: CONDITION_PATHS[condition] }));
}

/** @type {Record<Role, string>} */
export const ROLE_WORDS = {
  leader: "leader",
  follower: "follower",
  candidate: "candidate",
  silent: "no answer",
  missing: "not there",
  unknown: "not known yet",
};

/**
 * Draws a role: a disc for a leader, a ring for a follower, a half disc for a candidate, a cross for an absent peer.
 * @param {Role} role
 */
export function roleIcon(role) {
  const ring = h("circle", { cx: 6, cy: 6, r: 4.25 });
  const cross = h("path", { d: "M2.5 2.5l7 7M9.5 2.5l-7 7" });
  const half = h("path", { class: "filled", d: "M6 1.75a4.25 4.25 0 0 0 0 8.5z" });
  const shapes = {
    leader: [ring],
    follower: [ring],
    candidate: [ring, half],
    silent: [cross],
    missing: [cross],
    unknown: [ring],
  };
  return h(`svg.role.${role}`, { viewBox: "0 0 12 12", "aria-hidden": "true" }, shapes[role]);
}

/** @type {Record<"info" | "warning" | "error", { condition: Condition, word: string }>} */
export const SEVERITIES = {
  info: { condition: "fine", word: "Note" },
  warning: { condition: "degraded", word: "Warning" },
  error: { condition: "down", word: "Error" },
};
