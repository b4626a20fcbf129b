// Tests the console as a user sees it, on three real nodes.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";

import { chromium } from "playwright-core";

import { changes } from "./made_up.js";
import { Nodes, PATIENT, until } from "./nodes.js";

const SCREENSHOTS = process.env.CONSOLE_SCREENSHOTS;
const MARKUP = "<img src=x onerror=alert(1)>";
const PHONE = { width: 390, height: 844 };
const DESKTOP = { width: 1280, height: 900 };
/** A stalled node answers like this, and the page polls again. */
const LATE_POLL = /\/console\/(data|logs|outline)\S*: .* status of 50[34]/;
const axe = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

const nodes = await Nodes.start(3, { flags: () => [PATIENT] });
const browser = await chromium.launch({
  executablePath: execFileSync("which", ["chromium"], { encoding: "utf8" }).trim(),
  args: ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"],
});

/** Browser console messages logged while a page's nodes are up, and requests to other hosts. */
const complaints = [];

/** Opens a console and records its errors and requests to other hosts. Clear `isCalm` while errors are expected. */
async function open(url, options = {}) {
  const context = await browser.newContext({ viewport: DESKTOP, ignoreHTTPSErrors: true, ...options });
  const page = await context.newPage();
  page.setDefaultTimeout(30_000);
  page.isCalm = true;
  page.on("console", (message) => {
    if (!page.isCalm || !["error", "warning"].includes(message.type())) return;
    const complaint = `${message.location().url || url}: ${message.text()}`;
    if (!LATE_POLL.test(complaint)) complaints.push(complaint);
  });
  page.on("pageerror", (error) => complaints.push(`${url}: ${error}`));
  page.on("request", (request) => {
    if (new URL(request.url()).host !== new URL(url).host) complaints.push(`${url} asks ${request.url()}`);
  });
  await page.goto(url);
  await page.locator("#clusters").waitFor();
  return page;
}

const rowOf = (page, name) => page.locator(".cluster", { has: page.locator(`.name b:text-is("${name}")`) });

/** Waits until the page's main heading is `name`. */
const says = (page, name) => page.getByRole("heading", { level: 1, name, exact: true }).waitFor();

async function checkAccessibility(page, what) {
  await page.evaluate(axe);
  const { violations } = await page.evaluate(() =>
    globalThis.axe.run({ runOnly: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"] }),
  );
  const found = violations.map(
    ({ id, help, nodes: where }) =>
      `${id}: ${help}: ${where
        .slice(0, 3)
        .map(({ html }) => html)
        .join(" ")}`,
  );
  assert.deepEqual(found, [], what);
}

/** Checks the page at both widths and in both colour schemes. Screenshots need all four combinations. */
async function lookAt(page, name) {
  for (const [size, viewport, scheme] of [
    ["phone", PHONE, "light"],
    ["desktop", DESKTOP, "dark"],
  ]) {
    for (const colorScheme of SCREENSHOTS ? ["light", "dark"] : [scheme]) {
      await page.setViewportSize(viewport);
      await page.emulateMedia({ colorScheme });
      await checkAccessibility(page, `${name}, ${size}, ${colorScheme}`);
      const width = await page.evaluate(() => document.documentElement.scrollWidth);
      assert.ok(width <= viewport.width, `${name} is ${width} pixels wide on a ${size}`);
      if (SCREENSHOTS)
        await page.screenshot({ path: join(SCREENSHOTS, `${name}-${size}-${colorScheme}.png`), fullPage: true });
    }
  }
  await page.emulateMedia({ colorScheme: "light" });
}

/** Opens the console of the node that serves HTTPS, with a certificate. */
function openAs(name) {
  const url = nodes.url(2);
  const files = { certPath: join(nodes.certs, `${name}.pem`), keyPath: join(nodes.certs, `${name}-key.pem`) };
  return open(url, { clientCertificates: [{ origin: new URL(url).origin, ...files }] });
}

/** Makes a query of `seats` fail, once the service has little fuel. */
const runOutOfFuel = (peer) => assert.rejects(nodes.zraft("query", peer, "free", "x".repeat(100_000)), /out of fuel/);

/** Responds with status 200 and half a body. */
const breakOff = (route) => route.fulfill({ contentType: "application/json", body: '{"version":' });

/** Opens the details of a cluster, and returns its row. */
async function expand(page, name) {
  const row = rowOf(page, name);
  await row.locator("button").first().click();
  await row.locator(".members").waitFor();
  return row;
}

const tests = {
  async "the page shows all nodes and clusters, and a killed leader without a reload"() {
    await nodes.zraft("create", ...nodes.peers("kv"), "--backend", "kv");
    await nodes.zraft("create", ...nodes.peers("jobs"), "--backend", "kv");
    // The first node serves the page, so another one must lead.
    await nodes.zraft("transfer", nodes.peers("kv")[0], "--to", nodes.peers("kv")[1]);
    const page = await open(nodes.url(0));
    await says(page, "Both clusters serve");
    assert.equal(await page.locator(".card").count(), 3);
    const leads = (number) =>
      rowOf(page, "kv").locator(".peer.leader", { hasText: nodes.addresses[number].split(":")[1] });
    await leads(1).waitFor();
    if (SCREENSHOTS) await nodes.zraft("bench", nodes.peers("kv")[1], "--duration", "12", "--clients", "8");
    await rowOf(page, "kv").locator("button").first().click();
    await lookAt(page, "console");

    await page.evaluate(() => (globalThis.wasNotReloaded = true));
    await nodes.kill(1);
    await page.locator(".card.down", { hasText: nodes.addresses[1] }).waitFor();
    await rowOf(page, "kv").locator(".peer.silent").waitFor();
    await rowOf(page, "kv").locator(".peer.leader").waitFor();
    await says(page, "Both clusters serve, 2 degraded");
    await lookAt(page, "node-killed");
    await nodes.startNode(1);
    await says(page, "Both clusters serve");
    assert.ok(await page.evaluate(() => globalThis.wasNotReloaded));
  },

  async "a lost connection is shown, and mends by itself"() {
    const page = await open(nodes.url(0));
    await says(page, /serve/);
    page.isCalm = false;
    await nodes.kill(0);
    await page.locator("#lost", { hasText: `${nodes.addresses[0]} does not answer` }).waitFor();
    if (SCREENSHOTS) await page.screenshot({ path: join(SCREENSHOTS, "lost.png") });
    await nodes.startNode(0);
    await page.locator("#lost").waitFor({ state: "hidden" });
    await says(page, "Both clusters serve");
  },

  async "a response that breaks off is a failure, and the page keeps what it has"() {
    const page = await openAs("admin");
    const kv = await expand(page, "kv");
    const transfer = kv.locator("[data-action=transfer]").first();
    await transfer.waitFor();
    await page.route(/\/console\/(data|logs|transfer)/, breakOff);
    await page.locator("#lost", { hasText: `${nodes.addresses[2]} does not answer` }).waitFor();
    await lookAt(page, "response-broken");
    await transfer.click();
    await kv.locator(".result", { hasText: "the outcome is unknown" }).waitFor();

    await page.unrouteAll({ behavior: "wait" });
    await page.locator("#lost").waitFor({ state: "hidden" });
    await says(page, "Both clusters serve");
  },

  async "the keyboard reaches everything"() {
    const page = await open(nodes.url(0));
    await page.locator("#cluster-list button").first().waitFor();
    await page.locator("#load").waitFor();
    const controls = await page.evaluate(
      () =>
        [...document.querySelectorAll("a, button, input, select, summary")].filter((control) =>
          control.checkVisibility(),
        ).length,
    );
    let reached = 0;
    for (let presses = 0; presses < controls; presses += 1) {
      await page.keyboard.press("Tab");
      const focused = await page.evaluate(() => {
        const { activeElement: control } = document;
        globalThis.reached ??= new Set();
        globalThis.reached.add(control);
        return {
          reached: globalThis.reached.size,
          outline: getComputedStyle(control).outlineStyle,
          html: control.outerHTML,
        };
      });
      assert.notEqual(focused.outline, "none", `one sees what has the focus: ${focused.html}`);
      ({ reached } = focused);
    }
    assert.equal(reached, controls);
    const row = rowOf(page, "kv").locator("button").first();
    await row.focus();
    await page.keyboard.press("Enter");
    await rowOf(page, "kv").locator(".members").waitFor();
    assert.ok(await row.evaluate((button) => button === document.activeElement));
  },

  async "on plain HTTP and without a certificate nobody can act"() {
    for (const number of [0, 2]) {
      const page = await open(nodes.url(number));
      await rowOf(page, "kv").locator("button").first().click();
      await rowOf(page, "kv").locator(".members").waitFor();
      assert.equal(await page.locator("[data-action=transfer], [data-action=delete]").count(), 0);
      await page.locator("footer", { hasText: "the console is read-only" }).waitFor();
      page.isCalm = false;
      const status = await page.evaluate(async () => {
        const order = {
          method: "POST",
          headers: { "content-type": "application/json" },
          body: '{"cluster":"1","name":"kv"}',
        };
        return (await fetch("console/delete", order)).status;
      });
      assert.equal(status, 401);
      await page.context().close();
    }
  },

  async "an administrator transfers leadership and deletes a cluster"() {
    const url = nodes.url(2);
    const page = await openAs("admin");
    // Another node leads, so this node has to forward the request.
    await nodes.zraft("transfer", nodes.peers("kv")[0], "--to", nodes.peers("kv")[1]);
    const kv = rowOf(page, "kv");
    await kv.locator("button").first().click();
    await kv.locator(".members .leader", { hasText: nodes.addresses[1] }).waitFor();
    const successor = nodes.peers("kv")[0];
    await kv.getByRole("button", { name: `Make leader: ${successor}` }).click();
    const result = kv.locator(".result", { hasNotText: "Handing the leadership" });
    assert.equal(await result.textContent(), `${successor} leads now.`);
    await kv.locator(".members .leader", { hasText: nodes.addresses[0] }).waitFor();
    assert.equal(await nodes.leaderOf("kv"), 0);
    await lookAt(page, "administrator");

    const forged = await page.request.post(`${url}/delete`, { headers: { origin: "https://example.com" }, data: {} });
    assert.equal(forged.status(), 403, "a page of another site cannot act");

    const jobs = rowOf(page, "jobs");
    await jobs.locator("button").first().click();
    await jobs.getByRole("button", { name: "Delete the cluster" }).click();
    const confirm = page.getByRole("dialog").getByRole("button", { name: "Delete the cluster" });
    assert.ok(await confirm.isDisabled());
    await checkAccessibility(page, "the dialog");
    if (SCREENSHOTS) await page.screenshot({ path: join(SCREENSHOTS, "deletion.png") });
    await page.keyboard.type("jobs");
    // The open row asks for its logs until the page learns of the deletion, and the browser reports those refusals.
    page.isCalm = false;
    await page.keyboard.press("Enter");
    await jobs.waitFor({ state: "detached" });
    await until("the cluster is gone", async () => !(await nodes.zraft("list", nodes.addresses[1])).includes("jobs@"));
  },

  async "an administrator sees a service's functions, failures, rows and timers, and markup stays text"() {
    const [peer] = nodes.peers("seats");
    await nodes.zraft("create", ...nodes.peers("seats"), "--service", "seats");
    for (let day = 1; day <= 22; day += 1) await nodes.zraft("call", peer, "hold", `rustconf-${day}`, "3");
    await assert.rejects(nodes.zraft("call", peer, "hold", "rustconf-1", "999"));
    await nodes.zraft("query", peer, "free", "rustconf-1");
    await nodes.zraft("settings", peer, "--query-fuel", "100000");
    for (const asked of nodes.peers("seats")) await runOutOfFuel(asked);

    const page = await openAs("admin");
    await says(page, /degraded/);
    const seats = await expand(page, "seats");
    const cells = (name) => seats.locator(".functions tr", { hasText: name }).locator("td.number");
    await until("all calls are counted, and commands once", async () => {
      const [hold, free] = [await cells("hold").allTextContents(), await cells("free").allTextContents()];
      return `${hold.slice(0, 3)} ${free.slice(0, 3)}` === "23,1,0 4,0,3";
    });
    await seats.locator(".failures li", { hasText: /3×.*100000 units of fuel.*free.*administrator/ }).waitFor();

    const press = (name) => seats.getByRole("button", { name, exact: true }).click();
    const rows = seats.locator(".inspection tbody tr");
    const hasRows = (count) => until(`the page has ${count} rows`, async () => (await rows.count()) === count);
    await press("events");
    await hasRows(20);
    await page.route(/\/console\/rows/, breakOff, { times: 1 });
    await press("Next");
    await seats.getByText("the outcome is unknown").waitFor();
    assert.match(await seats.locator(".pager").textContent(), /Page 1,/);
    await press("Next");
    await hasRows(2);
    assert.ok(await seats.getByRole("button", { name: "Next" }).isDisabled());
    await press("Previous");
    await hasRows(20);
    if (SCREENSHOTS) await lookAt(page, "service-rows");

    // A hold and its timer last for half a minute, so each attempt makes a new one.
    const showsHold = async (choice, text) => {
      await press(choice);
      await until(`${choice} shows ${text}`, async () => {
        await nodes.zraft("call", peer, "hold", MARKUP, "1");
        // In one step, since the last page can arrive at any time, and disables Next.
        await seats.evaluate((row) => {
          row.querySelector("[data-action=next-page]:enabled, [data-action=reload-page]")?.click();
        });
        return (await rows.getByText(text).count()) > 0;
      });
    };
    await showsHold("holds", MARKUP);
    assert.equal(await page.locator("img").count(), 0);
    await lookAt(page, "service-markup");
    await showsHold("Timers", "hold/");
    if (SCREENSHOTS) await lookAt(page, "service-timers");
  },

  async "markup in the lines and the panic of a component stays text"() {
    // Strings of the same length take the place of two that the backend prints.
    const component = readFileSync(join(process.env.TEST_COMPONENTS, "hostile.wasm"));
    component.write("<b>bold</b>", component.indexOf("and said so"));
    component.write("<img src=x />", component.indexOf("told to panic"));
    const [file, [peer]] = [join(nodes.folder, "marked.wasm"), nodes.peers("marked")];
    writeFileSync(file, component);
    await nodes.zraft("create", peer, "--backend", file);
    const page = await openAs("admin");
    const marked = await expand(page, "marked");
    await nodes.zraft("write", peer, "look");
    await assert.rejects(nodes.zraft("write", peer, "panic"));
    await marked.locator(".inspection li", { hasText: "<b>bold</b>" }).waitFor();
    await marked.locator(".failures li", { hasText: /lib\.rs:\d+: <img src=x \/>/ }).waitFor();
    assert.equal(await page.locator("img, .lines b").count(), 0);
    await lookAt(page, "logs");
  },

  async "other visitors see that calls fail, and neither logs nor rows"() {
    await nodes.zraft("cert", "client", "alice");
    await runOutOfFuel(nodes.peers("seats")[0]);
    for (const [visit, status] of [
      [() => open(nodes.url(0)), 401],
      [() => open(nodes.url(2)), 401],
      [() => openAs("alice"), 403],
    ]) {
      const page = await visit();
      const seats = await expand(page, "seats");
      await seats.locator(".problems", { hasText: "calls of free have failed" }).waitFor();
      await seats.getByText("Only administrators can see its logs, rows and timers.").waitFor();
      if (SCREENSHOTS && status === 403) await lookAt(page, "service-visitor");
      const data = await (await page.request.get(`${page.url()}/data`)).text();
      for (const secret of ["rustconf", "<img", "units of fuel"]) assert.ok(!data.includes(secret), secret);
      const order = { cluster: await seats.getAttribute("data-key"), table: "events" };
      for (const route of ["logs", "outline", "rows"]) {
        assert.equal((await page.request.post(`${page.url()}/${route}`, { data: order })).status(), status, route);
      }
      await page.context().close();
    }
  },

  async "an operator sees memory, disks and the archive on the first screen, and a cluster that takes no writes"() {
    const flags = ({ folder, addresses }, number) => [
      `--seed-nodes=${addresses}`,
      `--zone=rack-${number}`,
      "--memory-limit-bytes=192MiB",
      `--archive-targets=main=${folder}`,
    ];
    const zoned = await Nodes.start(3, { flags });
    try {
      const [peer] = zoned.peers("shop");
      const accounts = join(process.env.TEST_COMPONENTS, "accounts.wasm");
      await zoned.zraft("create", ...zoned.peers("shop"), "--backend", accounts);
      await zoned.zraft("archive", "on", peer);
      const page = await open(zoned.url(0));
      await says(page, "shop serves");
      for (const number of [0, 1, 2]) {
        const card = page.locator(".card", { hasText: `zone rack-${number}` });
        await card.getByText(/MiB of 192 MiB/).waitFor();
        await card.getByText(/iB free/).waitFor();
      }
      const tops = await page.locator(".card").evaluateAll((cards) => cards.map((it) => it.getBoundingClientRect().y));
      assert.equal(new Set(tops).size, 1, "the zones stand side by side");
      const row = await rowOf(page, "shop").boundingBox();
      assert.ok(row.y + row.height <= 768, `the cluster ends at ${row.y + row.height} pixels`);

      const shop = await expand(page, "shop");
      await shop.getByText(/iB of 1 GiB/).waitFor();
      await shop.getByText(/main, up to entry \d+/).waitFor();
      await lookAt(page, "backend");

      await assert.rejects(async () => {
        for (let accounts = 4000; accounts < 200_000; accounts += 4000) {
          await zoned.zraft("write", peer, JSON.stringify({ action: { fill: { accounts, note_bytes: 1000 } } }));
        }
      }, /is full/);
      await says(page, "shop takes no writes");
      await shop.locator(".problems", { hasText: /grows while the memory of \S+ is full/ }).waitFor();
      await lookAt(page, "memory-full");
      await page.context().close();
    } finally {
      await zoned.stop();
    }
  },

  async "with a thousand clusters those in trouble come first, and the rest is found"() {
    const page = await openMadeUp(changes(1000));
    await says(page, "kv-7 does not serve");
    const names = () => page.locator(".cluster .name b").allTextContents();
    assert.deepEqual((await names()).slice(0, 4), ["kv-7", "kv-11", "kv-13", "kv-0"]);
    await lookAt(page, "thousand");
    assert.equal(await page.locator(".cluster").count(), 20);
    await page.getByRole("button", { name: "Show 50 more" }).click();
    assert.equal(await page.locator(".cluster").count(), 70);
    await page.locator("#search").fill("kv-99 db2");
    assert.deepEqual(await names(), ["kv-99", ...Array.from({ length: 10 }, (_, digit) => `kv-99${digit}`)]);
    await page.locator("#search").fill("");
    await page.locator("#which").selectOption("trouble");
    assert.deepEqual(await names(), ["kv-7", "kv-11", "kv-13"]);
  },

  async "users' text stays text"() {
    const text = "<img src=x onerror=alert(1)><b>";
    const page = await openMadeUp(changes(20, text));
    await says(page, `${text}kv-7 does not serve`);
    await page.locator(".cluster button").first().click();
    assert.equal(await page.locator("img, li b b").count(), 0);
  },

  async "a hidden page asks for nothing"() {
    const page = await open(nodes.url(0));
    await says(page, /serve/);
    let requests = 0;
    page.on("request", () => (requests += 1));
    const show = (isHidden) =>
      page.evaluate((hidden) => {
        Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
      }, isHidden);
    await page.clock.install();
    await show(false);
    await until("the page asks", () => requests > 0);
    await page.waitForLoadState("networkidle");
    await show(true);
    requests = 0;
    await page.clock.fastForward(60_000);
    assert.equal(requests, 0);
    await show(false);
    await until("the page asks again", () => requests > 0);
  },
};

/** Opens a console whose node sends synthetic data. */
async function openMadeUp(data) {
  const context = await browser.newContext({ viewport: DESKTOP });
  await context.route(/\/console\/data\?/, (route) => route.fulfill({ json: data }));
  const page = await context.newPage();
  page.on("pageerror", (error) => complaints.push(`made up: ${error}`));
  page.on("dialog", (dialog) => complaints.push(`made up: a script of a user ran: ${dialog.message()}`));
  await page.goto(nodes.url(0));
  return page;
}

let failed = 0;
try {
  for (const [name, test] of Object.entries(tests)) {
    const began = Date.now();
    try {
      await test();
      assert.deepEqual(complaints, []);
      console.log(`ok      ${name} (${((Date.now() - began) / 1000).toFixed(1)} s)`);
    } catch (error) {
      failed += 1;
      console.log(`FAILED  ${name}\n${error.stack}`);
    }
    await Promise.all(browser.contexts().map((context) => context.close()));
    complaints.length = 0;
  }
} finally {
  await browser.close();
  await nodes.stop();
}
console.log(`${Object.keys(tests).length - failed} passed, ${failed} failed`);
process.exitCode = failed === 0 ? 0 : 1;
