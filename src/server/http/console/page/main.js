// @ts-check
/** The page's entry point. It holds the data from the node and the user's selections, and renders them. */

import { Deletion, transfer } from "./actions.js";
import { charts } from "./charts.js";
import { clusterRow, select } from "./clusters.js";
import { Overview } from "./data.js";
import { byId, h, update } from "./dom.js";
import { eventRow } from "./events.js";
import { count, shortener, time } from "./format.js";
import { conditionIcon, ROLE_WORDS, roleIcon } from "./icons.js";
import { Inspection } from "./inspection.js";
import { follow, Refusal } from "./live.js";
import { nodesByZone } from "./nodes.js";
import { visitor } from "./visitor.js";

/** @typedef {import("./data.js").Condition} Condition */
/** @typedef {import("./data.js").Cluster} Cluster */

/** The number of clusters and events shown initially, and the number that each click adds. */
const FIRST = 20;
const MORE = 50;

/** @type {Overview | null} */
let overview = null;
/** The index of the selected load sample, or null for the latest. @type {number | null} */
let cursor = null;
let shownClusters = FIRST;
let shownEvents = FIRST;
/** @type {Set<string>} */
const opened = new Set();
/** @type {Map<string, Inspection>} */
const inspections = new Map();
/** @type {Map<string, { text: string, isError: boolean, isBusy: boolean }>} */
const results = new Map();
/** The time at which the node stopped responding. @type {number | null} */
let lostSince = null;
/** The summary that was last announced to screen readers. */
let announced = "";

const search = byId("search", HTMLInputElement);
const which = byId("which", HTMLSelectElement);
const order = byId("order", HTMLSelectElement);
const faultsOnly = byId("faults-only", HTMLInputElement);
const slider = byId("cursor", HTMLInputElement);
const chartList = byId("charts", HTMLElement);

/**
 * Returns the headline, which describes the most serious condition.
 * @param {Overview} overview
 * @returns {{ condition: Condition, text: string }}
 */
function summary({ clusters, latest }) {
  const all = [...clusters.values()].map(({ view }) => view);
  const having = (/** @type {Condition} */ condition) => all.filter((cluster) => cluster.condition === condition);
  const [down, degraded] = [having("down"), having("degraded")];
  if (down.length === 1) return { condition: "down", text: `${down[0].name} does not serve` };
  if (down.length > 1) return { condition: "down", text: `${count(down.length, "cluster")} do not serve` };
  const refusing = all.filter((cluster) => cluster.refuses_writes);
  if (refusing.length === 1) return { condition: "down", text: `${refusing[0].name} takes no writes` };
  if (refusing.length > 1) return { condition: "down", text: `${count(refusing.length, "cluster")} take no writes` };
  const served =
    all.length === 1
      ? `${all[0].name} serves`
      : `${all.length === 2 ? "Both clusters" : `All ${count(all.length, "cluster")}`} serve`;
  if (degraded.length > 0) {
    return {
      condition: "degraded",
      text: all.length === 1 ? `${served}, degraded` : `${served}, ${degraded.length} degraded`,
    };
  }
  if (latest.nodes.some(({ condition }) => condition === "down" || condition === "degraded")) {
    return {
      condition: "degraded",
      text: all.length === 0 ? "A node needs attention" : `${served}, but a node needs attention`,
    };
  }
  return { condition: "fine", text: all.length === 0 ? "No clusters yet" : served };
}

function drawSummary(/** @type {Overview} */ overview) {
  const { condition, text } = summary(overview);
  const { nodes } = overview.latest;
  const silent = nodes.filter((node) => node.condition === "down").length;
  const answering = silent === 0 ? "" : `, of which ${silent} ${silent === 1 ? "does" : "do"} not answer`;
  const hint = overview.clusters.size === 0 ? h("p", {}, h("code", {}, "zraft create"), " creates one.") : null;
  const sentence = h(
    "p",
    {},
    `${count(overview.clusters.size, "cluster")} on ${count(nodes.length, "node")}${answering}.`,
  );
  update(byId("summary", HTMLElement), h("h1", {}, conditionIcon(condition), h("span", {}, text)), sentence, hint);
  document.title = condition === "fine" ? "zraft" : `${text} · zraft`;
  if (text !== announced) announce(text);
  announced = text;
}

/**
 * Announces a message to screen readers.
 * @param {string} text
 */
function announce(text) {
  byId("news", HTMLElement).textContent = text;
}

function drawLoad(/** @type {Overview} */ overview) {
  const { load } = overview.latest;
  const last = load.at_ms.length - 1;
  byId("load", HTMLElement).hidden = last < 1;
  if (last < 1) return;
  if (cursor !== null && cursor >= last) cursor = null;
  slider.max = String(last);
  slider.value = String(cursor ?? last);
  const moment = cursor === null ? "now" : time(load.at_ms[cursor]);
  slider.setAttribute("aria-valuetext", moment);
  byId("moment", HTMLElement).textContent = moment;
  update(chartList, charts(load, cursor));
}

function drawClusters(/** @type {Overview} */ overview) {
  const { latest, clusters } = overview;
  const context = {
    now: latest.time_ms,
    isAdmin: latest.visitor.is_admin,
    shorten: shortener(latest.nodes.map(({ node }) => node)),
    opened,
    inspections,
    results,
  };
  const found = select(clusters.values(), { search: search.value, which: which.value, order: order.value });
  const shown = found.slice(0, shownClusters);
  const none = clusters.size === 0 ? "There are no clusters." : "No cluster matches.";
  update(
    byId("cluster-list", HTMLElement),
    shown.length ? shown.map((cluster) => clusterRow(cluster, context)) : h("li.none", {}, none),
  );
  drawMore(byId("more-clusters", HTMLElement), "more-clusters", shown.length, found.length);
}

function drawEvents(/** @type {Overview} */ overview) {
  const found = overview.events.filter(({ severity }) => !faultsOnly.checked || severity !== "info");
  const shown = found.slice(0, shownEvents);
  const nodes = overview.latest.nodes.map(({ node }) => node);
  const shorten = shortener(nodes);
  const none = faultsOnly.checked ? "No warnings and no errors." : "Nothing has happened yet.";
  update(
    byId("event-list", HTMLElement),
    shown.length ? shown.map((event) => eventRow(event, shorten, nodes.length)) : h("li.none", {}, none),
  );
  drawMore(byId("more-events", HTMLElement), "more-events", shown.length, found.length);
}

/**
 * @param {HTMLElement} element
 * @param {string} action
 * @param {number} shown
 * @param {number} found
 */
function drawMore(element, action, shown, found) {
  const button = h("button", { type: "button", "data-action": action }, `Show ${Math.min(MORE, found - shown)} more`);
  update(element, found > shown ? [`${shown} of ${found} `, button] : null);
}

function draw() {
  if (overview === null) return;
  const { latest } = overview;
  for (const id of ["nodes", "clusters", "events"]) byId(id, HTMLElement).hidden = false;
  drawSummary(overview);
  drawLoad(overview);
  const context = { now: latest.time_ms, servedBy: latest.served_by };
  update(byId("node-list", HTMLElement), nodesByZone(latest.nodes, context));
  drawClusters(overview);
  drawEvents(overview);
  update(byId("visitor", HTMLElement), visitor(latest));
}

/** Shows whether the data is up to date. */
function drawFreshness() {
  const lost = byId("lost", HTMLElement);
  document.body.classList.toggle("stale", lostSince !== null);
  lost.hidden = lostSince === null;
  const live = overview === null ? null : ["live from ", h("span.address", {}, overview.latest.served_by)];
  update(byId("freshness", HTMLElement), lostSince === null ? live : "not live");
}

/** @param {Error} error */
function onFailure(error) {
  lostSince ??= Date.now();
  const node = overview?.latest.served_by ?? location.host;
  const reason = error instanceof Refusal ? `${node}: ${error.message}.` : `${node} does not answer.`;
  const age = overview === null ? "" : ` What you see is from ${time(lostSince)}.`;
  const text = `${reason}${age} The page reconnects automatically.`;
  const lost = byId("lost", HTMLElement);
  if (lost.textContent !== text) lost.textContent = text;
  drawFreshness();
}

/**
 * Fetches the logs of a cluster while it is open and the visitor may see them. Otherwise forgets them.
 * @param {string} id
 */
function inspect(id) {
  const cluster = overview?.clusters.get(id);
  if (!cluster || !opened.has(id) || !overview?.latest.visitor.may_inspect) {
    inspections.delete(id);
    return;
  }
  const inspection = inspections.get(id) ?? new Inspection(id, draw);
  inspections.set(id, inspection);
  inspection.refresh(cluster.view);
}

const pollNow = follow((changes) => {
  lostSince = null;
  if (overview === null) overview = new Overview(changes);
  else overview.apply(changes);
  opened.forEach(inspect);
  draw();
  drawFreshness();
}, onFailure);

/**
 * Runs an action, and shows its outcome next to the cluster.
 * @param {string} id
 * @param {string} beginning
 * @param {() => Promise<string>} action
 */
async function act(id, beginning, action) {
  results.set(id, { text: beginning, isError: false, isBusy: true });
  draw();
  let result;
  try {
    result = { text: await action(), isError: false, isBusy: false };
  } catch (error) {
    result = { text: error instanceof Error ? error.message : String(error), isError: true, isBusy: false };
  }
  results.set(id, result);
  announce(result.text);
  draw();
  pollNow();
}

const deletion = new Deletion((cluster) => {
  opened.delete(cluster.id);
  inspections.delete(cluster.id);
  announce(`${cluster.name} is deleted.`);
  byId("clusters", HTMLElement).focus();
  pollNow();
});

/** @type {Record<string, (button: HTMLElement, cluster: Cluster | undefined) => void>} */
const ACTIONS = {
  toggle: ({ dataset }) => {
    const id = dataset.cluster ?? "";
    if (!opened.delete(id)) opened.add(id);
    inspect(id);
  },
  show: ({ dataset: { cluster = "", what = "", table = "" } }) => inspections.get(cluster)?.show(what, table),
  "previous-page": ({ dataset: { cluster = "" } }) => inspections.get(cluster)?.turn(false),
  "next-page": ({ dataset: { cluster = "" } }) => inspections.get(cluster)?.turn(true),
  "reload-page": ({ dataset: { cluster = "" } }) => inspections.get(cluster)?.reload(),
  transfer: ({ dataset: { to = "" } }, cluster) => {
    if (cluster) void act(cluster.view.id, `Handing the leadership to ${to}…`, () => transfer(cluster.view, to));
  },
  delete: (_button, cluster) => {
    if (cluster) deletion.ask(cluster.view);
  },
  "more-clusters": () => (shownClusters += MORE),
  "more-events": () => (shownEvents += MORE),
};

document.addEventListener("click", ({ target }) => {
  const button = target instanceof Element ? target.closest("[data-action]") : null;
  if (!(button instanceof HTMLElement)) return;
  ACTIONS[button.dataset.action ?? ""]?.(button, overview?.clusters.get(button.dataset.cluster ?? ""));
  draw();
});

for (const control of [search, which, order, faultsOnly]) {
  control.addEventListener("input", () => {
    shownClusters = FIRST;
    draw();
  });
}
byId("filters", HTMLFormElement).addEventListener("submit", (event) => event.preventDefault());

/** @param {number | null} at */
function moveCursor(at) {
  if (at === cursor || overview === null) return;
  cursor = at;
  drawLoad(overview);
}

slider.addEventListener("input", () => moveCursor(slider.value === slider.max ? null : Number(slider.value)));
chartList.addEventListener("pointermove", ({ clientX, target }) => {
  const chart = target instanceof Element ? target.closest("figure")?.querySelector("svg") : null;
  if (!chart || overview === null) return;
  const { left, width } = chart.getBoundingClientRect();
  const last = overview.latest.load.at_ms.length - 1;
  const at = Math.round(((clientX - left) / width) * last);
  moveCursor(at >= last ? null : Math.max(0, at));
});
chartList.addEventListener("pointerleave", () => moveCursor(null));

update(
  byId("legend", HTMLElement),
  /** @type {const} */ (["leader", "follower", "candidate", "silent"]).map((role) =>
    h("span", {}, roleIcon(role), ROLE_WORDS[role]),
  ),
  h("span", {}, "The bar under a peer shows how much of the log it has."),
);
drawFreshness();
