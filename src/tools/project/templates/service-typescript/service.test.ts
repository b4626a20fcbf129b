import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster } from "zraft-service/testing";
import * as service from "./service.js";

test("a refused call changes nothing", () => {
  const cluster = new Cluster(service);
  const ann = cluster.as({ user: "ann" });
  const number = Number.MAX_SAFE_INTEGER;
  assert.equal(ann.call(service.add, { name: "apples", number }), number);
  assert.throws(() => ann.call(service.add, { name: "apples", number: 1 }), { error: "the sum is too large" });
  assert.equal(ann.call(service.sum, { name: "apples" }), number);
});
