// Calls a service without a description through the client from `zraft generate typescript --native`. Arguments: the
// node's URL and a token.

import assert from "node:assert/strict";

import { Zraft } from "zraft";

import { ComponentClient } from "./native_echo.js";

const [url, token] = process.argv.slice(2);
const echo = new ComponentClient(new Zraft({ nodes: [url], token }).cluster("echo"));

for (const value of [0n, 2n ** 53n + 1n, 2n ** 64n - 1n]) {
  assert.deepEqual([await echo.wide(value), await echo.query.wide(value)], [value, value]);
}
assert.deepEqual([await echo.float(Number.NaN), await echo.float(-Infinity)], [Number.NaN, -Infinity]);
for await (const item of echo.live.oneItem({ count: 1 })) {
  assert.deepEqual(item, { count: 1, note: null });
  break;
}
