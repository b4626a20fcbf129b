import assert from "node:assert/strict";
import { test } from "node:test";

import { toJson } from "../dist/json.js";

test("the values of JavaScript have the form that nodes read", () => {
  const shared = [1];
  const bytes = [Buffer.from([1, 0, 255]).subarray(1), new Uint8Array([0, 255]).buffer, new Uint8Array(30_000)];
  const lists = [new Float64Array([1.5, Number.NaN]), new BigUint64Array([7n]), shared, shared, [undefined]];
  assert.deepEqual(JSON.parse(toJson({ bytes, lists, large: 2n ** 60n, date: new Date(0), none: undefined })), {
    bytes: ["AP8=", "AP8=", "A".repeat(40_000)],
    lists: [[1.5, "NaN"], ["7"], [1], [1], [null]],
    large: "1152921504606846976",
    date: "1970-01-01T00:00:00.000Z",
  });
});

test("a value that would arrive as another one is refused", () => {
  for (const value of [() => 1, Symbol("a"), new Map([["a", 1]]), Promise.resolve(1)]) {
    assert.throws(() => toJson([value]), { name: "ZraftError", status: 400, applied: "no" });
  }
});
