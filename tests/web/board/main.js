// Tests the board as several users see it: three tabs, each on its own node, and then the same page behind nginx.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { dirname, extname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { chromium } from "playwright-core";

import { Nodes, until } from "./nodes.js";
import { NODE_NAME, Proxy } from "./proxy.js";

const { BOARD_SCREENSHOTS: SCREENSHOTS, BOARD_COMPONENT: COMPONENT, BOARD_PAGE: PAGE, BOARD_RUN: RUN } = process.env;
const PEOPLE = ["ann", "bob", "eve"];
/** A generous time limit, since the machine might be busy. */
const MAX_MS = 2_000;
/** The number of live queries in one tab of each kind: as event streams, in a session, and on a shared socket. */
const LIVE_QUERIES = 100;
/** The browser reports these attempts, which the client repeats after a stall of the machine. */
const RETRIED = /closed before the connection is established|status of 50[34]/;
/** How long a slow request or answer takes: much longer than the pause after which typing is sent. */
const SLOW_MS = 2_000;
const TYPES = { ".css": "text/css", ".html": "text/html", ".js": "text/javascript", ".svg": "image/svg+xml" };
const axe = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/** Serves the page's files. `zraft dev` could do that, but its nodes cannot be killed individually. */
const server = createServer(({ url }, response) => {
  const file = url === "/" ? "index.html" : url.slice(1);
  const connect = nodes.urls.flatMap((url) => [url, url.replace("http", "ws")]).join(" ");
  response.setHeader("content-security-policy", `default-src 'self'; connect-src ${connect}`);
  response.setHeader("content-type", TYPES[extname(file)]);
  response.end(readFileSync(join(PAGE, file)));
});
await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
const origin = `http://127.0.0.1:${server.address().port}`;
const nodes = await Nodes.start(3, { hasTokens: true, origin });
const browser = await chromium.launch({
  executablePath: execFileSync("which", ["chromium"], { encoding: "utf8" }).trim(),
  args: ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"],
});

/** Browser console messages logged while all nodes are up, and requests to other hosts. */
const complaints = [];
let isCalm = true;

/** Opens the page as user `name`, connected to node `number`. */
async function open(name, number) {
  const urls = [...nodes.urls.slice(number), ...nodes.urls.slice(0, number)];
  return visit(`${origin}/#token=${await nodes.token(name)}&nodes=${urls.join(",")}`, urls);
}

/** Opens a page that may connect to its own server and to `urls`. */
async function visit(url, urls = []) {
  // The browser does not trust the test's CA.
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 }, ignoreHTTPSErrors: true });
  const page = await context.newPage();
  watch(page, [url, ...urls]);
  await page.goto(url);
  await page.locator("#connection").waitFor({ state: "hidden" });
  return page;
}

function watch(page, urls) {
  page.setDefaultTimeout(60_000);
  page.on("console", (message) => {
    if (!isCalm || !["error", "warning"].includes(message.type())) return;
    if (!RETRIED.test(message.text())) complaints.push(message.text());
  });
  page.on("pageerror", (error) => complaints.push(String(error)));
  page.on("dialog", (dialog) => {
    if (dialog.type() !== "beforeunload") complaints.push(`a script of a user ran: ${dialog.message()}`);
    return dialog.accept();
  });
  const hosts = urls.map((url) => new URL(url).host);
  const check = (url) => hosts.includes(new URL(url).host) || complaints.push(`the page asks ${url}`);
  page.on("request", (request) => check(request.url()));
  page.on("websocket", (socket) => check(socket.url()));
}

/** Returns the text and position of each note on a page, in sorted order. */
const notesOn = (page) =>
  page.evaluate(() =>
    [...document.querySelectorAll(".note")]
      .map((note) => `${note.querySelector("textarea").value} ${note.style.transform}`)
      .sort(),
  );

const noteWith = async (page, text) => {
  const at = await page
    .locator(".note textarea")
    .evaluateAll((all, text) => all.findIndex((one) => one.value === text), text);
  return page.locator(".note").nth(at);
};

/** Adds a note with the given text. */
async function add(page, text) {
  const before = await page.locator(".note").count();
  await page.getByRole("button", { name: "Add a blue note" }).click();
  await until("the note is there", async () => (await page.locator(".note").count()) > before);
  await page.waitForFunction(() => document.activeElement.matches("textarea") && document.activeElement.value === "");
  await page.keyboard.type(text);
}

/** Waits until all pages show the same notes, with these texts. */
async function agree(pages, texts) {
  await until(`all pages show ${texts}`, async () => {
    const all = await Promise.all(pages.map(notesOn));
    const found = all[0].map((note) => note.replace(/ translate\(.*/, ""));
    return all.every((notes) => notes.join() === all[0].join()) && found.join() === [...texts].sort().join();
  });
}

async function checkAccessibility(page, what) {
  await page.evaluate(axe);
  const { violations } = await page.evaluate(() =>
    globalThis.axe.run({ runOnly: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"] }),
  );
  const found = violations.map(({ help, nodes: [{ html }] }) => `${help}: ${html}`);
  assert.deepEqual(found, [], what);
}

/** Starts many live queries of the notes in one tab. `live` then holds the texts that each query last returned. */
function followManyTimes(page, token) {
  return page.evaluate(
    async ([token, count]) => {
      const { Zraft } = await import("./zraft.js");
      const zraft = new Zraft({ nodes: [location.origin], token, timeoutMs: 60_000 });
      const streaming = new Zraft({ nodes: [location.origin], token, timeoutMs: 60_000, shareSocket: false });
      globalThis.live = Array(3 * count).fill("no answer yet");
      const show = async (number, answers, answered) => {
        for await (const notes of answers) {
          globalThis.live[number] = notes.map(({ text }) => text).join();
          answered?.();
        }
      };
      // Start them sequentially, since each needs a TLS handshake with a node.
      for (let number = 0; number < count; number += 1) {
        await new Promise((answered, failed) => show(number, streaming.live("board", "notes"), answered).catch(failed));
      }
      for (let number = 0; number < count; number += 1) show(2 * count + number, zraft.live("board", "notes"));
      // Like the board, open a new session when one ends. On a busy machine, a session might not be resumed in time.
      const inSessions = async () => {
        for (;;) {
          const session = await zraft.session("board");
          const queries = Array.from({ length: count }, (_, number) => show(count + number, session.live("notes")));
          await Promise.all(queries).catch((error) => globalThis.live.fill(String(error), count, 2 * count));
          session.close();
        }
      };
      inSessions();
    },
    [token, LIVE_QUERIES],
  );
}

let pages = [];

const tests = {
  async "three people on three nodes see each other and the same notes"() {
    pages = await Promise.all(PEOPLE.map(open));
    const [ann, bob, eve] = pages;
    for (const page of pages) {
      await until(
        "all are there",
        async () => (await page.locator("#people li").allTextContents()).join() === "ann,bob,eve",
      );
    }
    await add(ann, "tea");
    await add(bob, "milk");
    await agree(pages, ["tea", "milk"]);
    // Try each way of moving a note.
    await (await noteWith(eve, "tea")).locator(".grip").press("ArrowRight");
    const author = (await noteWith(bob, "milk")).locator(".author");
    const { x, y } = await author.boundingBox();
    await bob.mouse.move(x + 5, y + 5);
    await bob.mouse.down();
    await bob.mouse.move(x + 305, y + 205, { steps: 5 });
    await bob.mouse.up();
    const place = await (await noteWith(bob, "milk")).evaluate((note) => note.style.transform);
    await until("the note has moved", async () => (await notesOn(ann)).includes(`milk ${place}`));
    await agree(pages, ["tea", "milk"]);
  },

  async "a change is soon in the other tabs"() {
    const [ann, ...others] = pages;
    const times = [];
    for (let round = 0; round < 15; round += 1) {
      const count = await ann.locator(".note").count();
      const isLess = round % 2 === 1;
      const seen = others.map((page) =>
        page.evaluate(
          ([count, isLess]) =>
            new Promise((resolve) => {
              const look = () => {
                const now = document.querySelectorAll(".note").length;
                if (isLess ? now < count : now > count) resolve(performance.timeOrigin + performance.now());
                else requestAnimationFrame(look);
              };
              look();
            }),
          [count, isLess],
        ),
      );
      const began = await ann.evaluate((isLess) => {
        document.querySelector(isLess ? "#undo" : ".add.pink").click();
        return performance.timeOrigin + performance.now();
      }, isLess);
      times.push(...(await Promise.all(seen)).map((at) => at - began));
      await until("it is here too", async () => (await ann.locator(".note").count()) !== count);
    }
    await ann.locator("#undo").click();
    await agree(pages, ["tea", "milk"]);
    const median = times.sort((a, b) => a - b)[times.length >> 1];
    console.log(`        a change is in the other tabs after ${median.toFixed(0)} ms (median of ${times.length})`);
    assert.ok(median < MAX_MS);
  },

  async "without HTTPS, more than six live queries leave a connection for a call"() {
    const [page] = pages;
    const counts = await page.evaluate(
      async ([url, token]) => {
        const { Zraft } = await import("./zraft.js");
        const zraft = new Zraft({ nodes: [url], token, timeoutMs: 60_000 });
        const signal = AbortSignal.timeout(60_000);
        const queries = Array.from({ length: 20 }, () => zraft.live("board", "notes", {}, { signal }));
        const counts = () => Promise.all(queries.map(async (query) => (await query.next()).value.length));
        const before = await counts();
        const id = await zraft.call("board", "add", ["more", "blue", 0, 0]);
        const after = await counts();
        await Promise.all(queries.map((query) => query.return()));
        await zraft.call("board", "delete", [id]);
        return [...new Set([...before, ...after])];
      },
      [nodes.urls[0], await nodes.token("ann")],
    );
    assert.deepEqual(counts, [2, 3]);
    await agree(pages, ["tea", "milk"]);
  },

  async "each person takes back own changes"() {
    const [ann, bob] = pages;
    await (await noteWith(ann, "milk")).getByRole("button", { name: /Delete/ }).click();
    await agree(pages, ["tea"]);
    await add(bob, "bread");
    await agree(pages, ["tea", "bread"]);
    await ann.getByRole("button", { name: "Undo" }).click();
    await agree(pages, ["tea", "milk", "bread"]);
  },

  async "text stays text"() {
    const [ann, bob] = pages;
    const text = "<img src=x onerror=alert(1)><b>";
    await add(ann, text);
    await agree(pages, ["tea", "milk", "bread", text]);
    assert.equal(await bob.locator("#notes img, #notes b").count(), 0);
    await (await noteWith(bob, text)).getByRole("button", { name: /Delete/ }).click();
    await agree(pages, ["tea", "milk", "bread"]);
  },

  async "a slow save does not overwrite a later one"() {
    const [ann, bob] = pages;
    const released = Promise.withResolvers();
    await ann.route(/call\/write/, (route) => released.promise.then(() => route.continue()), { times: 1 });
    await Promise.all([ann.waitForRequest(/call\/write/), add(ann, "j")]);
    await ann.keyboard.type("am");
    await sleep(SLOW_MS);
    await agree([bob], ["tea", "milk", "bread", ""]);
    released.resolve();
    await agree(pages, ["tea", "milk", "bread", "jam"]);

    await (await noteWith(bob, "jam")).getByRole("button", { name: /Delete/ }).click();
    await agree(pages, ["tea", "milk", "bread"]);
  },

  async "typed text stays while the live query lags"() {
    const [, bob] = pages;
    const page = await open("ann", 0);
    let delivered = Promise.resolve();
    await page.routeWebSocket(/session/, (socket) => {
      socket.connectToServer().onMessage((message) => delivered.then(() => socket.send(message)));
    });
    await page.reload();
    await agree([page], ["tea", "milk", "bread"]);
    await add(page, "");

    const released = Promise.withResolvers();
    delivered = released.promise;
    await page.keyboard.type("j");
    await agree([bob], ["tea", "milk", "bread", "j"]);
    await sleep(SLOW_MS);
    await page.keyboard.type("am");
    released.resolve();
    await agree([page, ...pages], ["tea", "milk", "bread", "jam"]);

    await page.context().close();
    await (await noteWith(bob, "jam")).getByRole("button", { name: /Delete/ }).click();
    await agree(pages, ["tea", "milk", "bread"]);
  },

  async "it can be used on a phone, in the dark, and without seeing it"() {
    const [page] = pages;
    for (const [size, width, height] of [
      ["phone", 390, 844],
      ["desktop", 1280, 900],
    ]) {
      for (const colorScheme of ["light", "dark"]) {
        await page.setViewportSize({ width, height });
        await page.emulateMedia({ colorScheme });
        await checkAccessibility(page, `${size}, ${colorScheme}`);
        assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= width, size);
        if (SCREENSHOTS) await page.screenshot({ path: join(SCREENSHOTS, `board-${size}-${colorScheme}.png`) });
      }
    }
  },

  async "tabs go on when a node is killed, and nothing is lost or doubled"() {
    const leader = await nodes.leaderOf("board");
    const texts = ["tea", "milk", "bread"];
    isCalm = false;
    for (let round = 0; round < 12; round += 1) {
      // Kill the leader in the middle of the changes, including those in the tab that it serves.
      if (round === 4) nodes.kill(leader);
      const text = `note ${round}`;
      await add(pages[round % 3], text);
      texts.push(text);
    }
    await agree(pages, texts);
    await until("all are there again", async () => (await pages[0].locator("#people li").count()) === 3);
    await nodes.startNode(leader);
    isCalm = true;
  },

  async "who closes the tab is not there any more"() {
    await pages[2].close();
    await until(
      "eve is gone",
      async () => (await pages[0].locator("#people li").allTextContents()).join() === "ann,bob",
    );
  },

  async "behind nginx with TLS, a tab with many live queries goes on while each node restarts"() {
    await Promise.all(pages.map((page) => page.context().close()));
    const inner = await Nodes.start(3, { hasTokens: true, httpsName: NODE_NAME });
    let nginx;
    try {
      await inner.zraft("create", "--service", COMPONENT, ...inner.peers("board"));
      await inner.untilReady("board");
      nginx = await Proxy.start("nginx", inner, { page: PAGE });
      const token = await inner.token("ann");
      const page = await visit(`${nginx.url}/#token=${token}`);
      assert.equal(await page.evaluate(() => performance.getEntriesByType("navigation")[0].nextHopProtocol), "h2");
      await followManyTimes(page, token);
      const texts = [];
      const addEverywhere = async (text) => {
        await add(page, text);
        texts.push(text);
        await agree([page], texts);
        const shown = () => page.evaluate(() => [...new Set(globalThis.live)]);
        await until("all live queries agree", async () => (await shown()).join("|") === texts.join()).catch(() => {});
        assert.deepEqual(await shown(), [texts.join()]);
      };
      await addEverywhere("tea");
      isCalm = false;
      // Only nginx knows which node has the tab's sessions.
      for (const number of inner.addresses.keys()) {
        await inner.kill(number);
        await Promise.all([addEverywhere(`note ${number}`), inner.startNode(number)]);
        await inner.untilReady("board");
      }
      await until("ann is there once", async () => (await page.locator("#people").textContent()) === "ann");
      await page.context().close();
    } finally {
      isCalm = true;
      await nginx?.stop();
      await inner.stop();
    }
  },

  async "one command builds and serves the project"() {
    const client = () => readFileSync(join(dirname(RUN), "page/api.ts"), "utf8");
    const committed = client();
    const dev = spawn(RUN, ["--json", "--nodes", "1", "--port", "27480", "--data", join(nodes.folder, "dev")]);
    const ended = new Promise((resolve) => dev.once("exit", resolve));
    try {
      let output = "";
      dev.stdout.on("data", (text) => (output += text));
      dev.stderr.on("data", (text) => (output += text));
      const summary = () => /^\{.*"page":.*\n/m.exec(output)?.[0];
      await until("it serves", () => summary() || dev.exitCode !== null);
      assert.ok(summary() && output.includes('"deployed":"board"'), output);
      assert.ok(client() === committed, "guests/examples/board/page/api.ts was out of date: commit the new one");
      const { page: url } = JSON.parse(summary());
      const page = await browser.newPage();
      watch(page, [url]);
      await page.goto(url);
      await add(page, "tea");
      assert.equal(new URL(page.url()).hash, "", "the token does not stay in the address");
      const access = new URLSearchParams(new URL(url).hash.slice(1));
      const headers = { authorization: `Bearer ${access.get("token")}` };
      const notes = `${access.get("nodes")}/v1/board/query/notes`;
      await until("it is saved", async () => (await (await fetch(notes, { headers })).text()).includes('"tea"'));
      await page.reload();
      await agree([page], ["tea"]);
      await page.close();
    } finally {
      dev.kill("SIGTERM");
      await ended;
    }
  },
};

let failed = 0;
try {
  await nodes.zraft("create", "--service", COMPONENT, ...nodes.peers("board"));
  for (const [name, test] of Object.entries(tests)) {
    const began = Date.now();
    try {
      await test();
      assert.deepEqual(complaints, []);
      console.log(`ok      ${name} (${((Date.now() - began) / 1000).toFixed(1)} s)`);
    } catch (error) {
      failed += 1;
      complaints.length = 0;
      console.log(`FAILED  ${name}\n${error.stack}`);
    }
  }
} finally {
  await browser.close();
  server.close();
  await nodes.stop();
}
console.log(`${Object.keys(tests).length - failed} passed, ${failed} failed`);
process.exitCode = failed === 0 ? 0 : 1;
