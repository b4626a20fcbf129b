import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster } from "zraft-service/testing";
import * as service from "./service.js";

test("a webhook settles an unknown payment, once", () => {
  const cluster = new Cluster(service);
  const ann = cluster.as({ user: "ann" });
  ann.call(service.pay, { order: "tea", card: "good" });
  cluster.wait(3_600_000);

  const delivery = { id: "evt_1", json: { type: "charge.succeeded", reference: "ann/tea" } };
  assert.equal(cluster.deliver(service.provider, delivery), true);
  assert.equal(ann.call(service.status, { order: "tea" }), "paid");
  assert.equal(cluster.deliver(service.provider, delivery), false); // A duplicate does not run.
});
