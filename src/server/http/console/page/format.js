// @ts-check
/** Formats numbers, times and node names for display. */

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const clockTime = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const dayAndTime = new Intl.DateTimeFormat("en-GB", {
  day: "numeric",
  month: "short",
  hour: "2-digit",
  minute: "2-digit",
});

/**
 * Formats a count with its noun, as in `1 cluster` or `2,000 clusters`.
 * @param {number} number
 * @param {string} noun
 */
export const count = (number, noun) => `${whole.format(number)} ${noun}${number === 1 ? "" : "s"}`;

/**
 * Formats a number, with decimals only if it is small.
 * @param {number} value
 */
export const number = (value) => (value < 10 ? short : whole).format(value);

/**
 * @param {number | null | undefined} ms
 */
export function latency(ms) {
  if (ms == null) return "–";
  return ms < 1000 ? `${number(ms)} ms` : `${number(ms / 1000)} s`;
}

/**
 * @param {number | null} bytes
 */
export function size(bytes) {
  if (bytes === null) return "of unknown size";
  const units = ["bytes", "KiB", "MiB", "GiB"];
  let unit = 0;
  for (; bytes >= 1024 && unit < units.length - 1; unit += 1) bytes /= 1024;
  return `${number(bytes)} ${units[unit]}`;
}

/**
 * Formats a duration in the largest suitable unit.
 * @param {number} ms
 */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 100) return `${seconds} s`;
  if (seconds < 100 * 60) return `${Math.round(seconds / 60)} min`;
  return seconds < 48 * 3600 ? `${Math.round(seconds / 3600)} h` : count(Math.round(seconds / 86400), "day");
}

/**
 * Formats the time of day, with the date unless it is today.
 * @param {number} ms
 */
export function time(ms) {
  const isToday = new Date(ms).toDateString() === new Date().toDateString();
  return (isToday ? clockTime : dayAndTime).format(ms);
}

/**
 * Returns a function that shortens a node's address by omitting the host, domain or port that all nodes share.
 * @param {string[]} nodes
 * @returns {(node: string) => string}
 */
export function shortener(nodes) {
  const split = (/** @type {string} */ node) => {
    const colon = node.lastIndexOf(":");
    return { host: node.slice(0, colon), port: node.slice(colon) };
  };
  const all = nodes.map(split);
  const haveSame = (/** @type {"host" | "port"} */ part) => all.every((one) => one[part] === all[0][part]);
  if (nodes.length < 2) return (node) => node;
  if (haveSame("host")) return (node) => (split(node).host === all[0].host ? split(node).port : node);
  if (!haveSame("port")) return (node) => node;
  const isName = (/** @type {string} */ host) => /[a-z]/i.test(host) && !host.startsWith("[");
  const domain = all[0].host.slice(all[0].host.indexOf("."));
  const haveDomain = domain.startsWith(".") && all.every(({ host }) => isName(host) && host.endsWith(domain));
  return (node) => {
    const { host, port } = split(node);
    if (port !== all[0].port) return node;
    return haveDomain && host.endsWith(domain) ? host.slice(0, -domain.length) : host;
  };
}
