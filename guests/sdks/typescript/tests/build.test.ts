import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, realpathSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join, relative } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { runInNewContext } from "node:vm";

const BUNDLER = fileURLToPath(new URL("../dist/build/main.js", import.meta.url));

/** A text that begins with an arrow creates a link. The result also lists the files that the build has read. */
function build(files: Record<string, string>, project = ".") {
  const dir = realpathSync(mkdtempSync(join(tmpdir(), "zraft-")));
  try {
    for (const [path, text] of Object.entries(files)) {
      mkdirSync(dirname(join(dir, path)), { recursive: true });
      if (text.startsWith("-> ")) symlinkSync(text.slice(3), join(dir, path));
      else writeFileSync(join(dir, path), text);
    }
    const env = { ...process.env, ZRAFT_BUILD_INPUTS: join(dir, "inputs") };
    const options = { cwd: join(dir, project), env, encoding: "utf8", maxBuffer: 16 << 20 } as const;
    const result = spawnSync(process.execPath, [BUNDLER, "service.ts"], options);
    const paths = readFileSync(env.ZRAFT_BUILD_INPUTS, "utf8").split("\n");
    return { ...result, inputs: paths.filter((path) => path.startsWith(dir)).map((path) => relative(dir, path)) };
  } finally {
    rmSync(dir, { recursive: true });
  }
}

test("what the engine lacks is refused with its place and with advice", () => {
  const refused: [string, RegExp][] = [
    ['\r\nexport const a = () =>\r\n  fetch("/");', /no fetch.*service\.ts:3:2.*a kind of request/s],
    ["globalThis.setTimeout(() => {});", /no setTimeout.*service\.ts:1:0.*Declare a timer/s],
    ['import { readFileSync } from "node:fs"; readFileSync("a");', /"node:fs", which is a module of Node.*in a table/s],
    ["export const a = () => crypto.subtle;", /no crypto\.subtle.*@noble/s],
    ["export const a = process.env.KEY;", /no process.*--config/s],
    ["export const a = () => new Intl.NumberFormat();", /no Intl\.NumberFormat.*only DateTimeFormat/s],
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
    export const a = [fetch("setTimeout"), typeof Blob === "function" && Blob, process.env.NODE_ENV];`;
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

test("a probe excuses only the uses that it guards", () => {
  const probes = `
    export const a = typeof Buffer === "undefined" ? null : Buffer.from("a");
    export const b = () => globalThis.process?.env ?? (typeof Intl === "object" && new Intl.Collator());`;
  const use = 'export const c = () => Buffer.from("c");';
  const inPackage = (source: string) =>
    build({ "service.ts": 'export * from "tools";', "node_modules/tools/index.js": source }).stderr;
  assert.equal(inPackage(probes), "");
  assert.match(inPackage(probes + use), /The package tools tests for, and may use Buffer, which/);

  const { status, stderr } = build({ "service.ts": `${probes}\n${use}` });
  assert.equal(status, 0);
  assert.match(stderr, /WARNING.*no Buffer, so this throws if it runs\s+service\.ts:4:/);
});

test("URL and the time zones are bundled only if they are used", () => {
  const has = (source: string) => {
    const { stdout } = build({ "service.ts": `export const a = (it) => ${source};` });
    return ["xn--", "Europe/Berlin"].map((text) => stdout.includes(text));
  };
  assert.deepEqual(has('["Invalid URL", it.toLocaleString()]'), [false, false]);
  assert.deepEqual(has('new globalThis["URLSearchParams"](it)'), [true, false]);
  assert.deepEqual(has('new Date().toLocaleString("en-US", it)'), [false, true]);
});

test("a build lists the real paths of its inputs, even if it fails", () => {
  const files = {
    "app/service.ts":
      'export * from "../shared/rules.js"; export * from "tools"; export { default } from "./linked/a.txt";',
    "app/tsconfig.json": '{ "extends": "../base.json" /* shared */ }',
    "app/linked": "-> ../texts",
    "app/node_modules/tools": "-> ../../tools",
    "base.json": "{}",
    "shared/rules.ts": "export const a = 1;",
    "shared/unused.ts": "",
    "texts/a.txt": "a",
    "tools/index.js": "export const b = 1;",
    "tools/package.json": "{}",
  };
  const read = Object.keys(files).filter((path) => !/linked|node_modules|unused/.test(path));
  for (const [source, expected] of [
    ["1", 0],
    ["", 1],
    ["fetch()", 1],
  ] as const) {
    const { status, inputs } = build({ ...files, "shared/rules.ts": `export const a = ${source};` }, "app");
    assert.deepEqual([status, inputs], [expected, read]);
  }
});

test("the inputs have the places at which a missing module might appear", () => {
  const { status, inputs } = build({ "app/service.ts": 'export * from "../shared/rules.js";' }, "app");
  assert.deepEqual([status, inputs.includes("shared/rules.ts")], [1, true]);
});

test("an exception while loading names the package, the file and the line", () => {
  const { stdout } = build({
    "service.ts": 'import { euros } from "money";\n\neuros();',
    "node_modules/money/index.js": "export const euros = () =>\n  Buffer.from();",
  });
  // V8 shows the positions in a stack as the engine does.
  const __zraft = { codec: () => 0, handlers: { explain: String } };
  assert.throws(
    () => runInNewContext(stdout, { __zraft }, { filename: "bundle", displayErrors: false }),
    (error) => {
      const expected =
        "node_modules/money/index.js:2: ReferenceError: Buffer is not defined (called from service.ts:3)";
      assert.equal(__zraft.handlers.explain(error), expected);
      return true;
    },
  );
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
