import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster } from "zraft-service/testing";
import * as service from "./service.js";

test("a charge is paid, declined or unknown", () => {
  const cluster = new Cluster(service);
  const ann = cluster.as({ user: "ann" });
  const orders = ["tea", "cake", "milk"];
  for (const order of orders) ann.call(service.pay, { order, card: "good" });

  const [tea, cake] = cluster.requests(service.charge);
  assert.equal(tea?.idempotencyKey, "charge-ann/tea");
  cluster.respond(tea, { status: 200 });
  cluster.respond(cake, { status: 402 });
  cluster.wait(3_600_000); // The third charge reaches its deadline.

  const statuses = orders.map((order) => ann.call(service.status, { order }));
  assert.deepEqual(statuses, ["paid", "declined", "unknown"]);
});
