import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";

const BUNDLER = fileURLToPath(new URL("../dist/build/main.js", import.meta.url));

function build(files: Record<string, string>) {
  const dir = mkdtempSync(join(tmpdir(), "zraft-"));
  try {
    for (const [path, text] of Object.entries(files)) {
      mkdirSync(dirname(join(dir, path)), { recursive: true });
      writeFileSync(join(dir, path), text);
    }
    return spawnSync(process.execPath, [BUNDLER, "service.ts"], { cwd: dir, encoding: "utf8" });
  } finally {
    rmSync(dir, { recursive: true });
  }
}

test("what the engine lacks is refused with its place and with advice", () => {
  const refused: [string, RegExp][] = [
    ['\r\nexport const a = () =>\r\n  fetch("/");', /no fetch.*service\.ts:3:2.*live query/s],
    ["globalThis.setTimeout(() => {});", /no setTimeout.*service\.ts:1:0.*Declare a timer/s],
    ['import { readFileSync } from "node:fs"; readFileSync("a");', /"node:fs", which is a module of Node.*in a table/s],
    ["export const a = () => crypto.subtle;", /no crypto\.subtle.*@noble/s],
    ["export const a = process.env.KEY;", /no process.*--config/s],
    ["export const a = ;", /service\.ts:1:17/],
  ];
  for (const [source, message] of refused) {
    const { status, stdout, stderr } = build({ "service.ts": source });
    assert.deepEqual([status, stdout], [1, ""], source);
    assert.match(stderr, message);
  }
});

test("names that only look alike are accepted", () => {
  const source = `
    const fetch = (process: string) => ({ Buffer: process }).Buffer;
    export const a = [fetch("setTimeout"), typeof URL === "function" && URL, process.env.NODE_ENV];`;
  const { status, stderr } = build({ "service.ts": source });
  assert.deepEqual([status, stderr], [0, ""]);
});

test("a package gets a warning for the parts that are bundled", () => {
  const { status, stderr } = build({
    "service.ts": 'export { later } from "@some/tools";',
    "node_modules/@some/tools/index.js": "export const later = (f) => setTimeout(f); export const get = () => fetch();",
  });
  assert.equal(status, 0);
  assert.match(stderr, /The package @some\/tools uses setTimeout, which a service lacks/);
});

test("a script has the doc comments, and is the same wherever it is built", () => {
  const source = "/** Not this. */\nconst b = 1;\n/**\r\n * Adds.\r\n *\r\n * Twice.\r\n */\r\nexport const a = b;";
  const files = { "service.ts": source, "package.json": '{ "name": "@shop/My Sums" }' };
  const script = build(files).stdout;
  assert.ok(script.includes(String.raw`"name":"my-sums","docs":{"a":"Adds.\n\nTwice."}`), script.slice(0, 200));
  assert.equal(build(files).stdout, script);
});

test("a function keeps its doc comment when it is exported as a reserved word", () => {
  const source = "/** Deletes. */\nconst remove = 1;\n/** Private. */\nconst b = 2;\nexport { remove as delete };";
  assert.match(build({ "service.ts": source }).stdout, /"docs":\{"delete":"Deletes."\}/);
});
