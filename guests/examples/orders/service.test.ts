import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster } from "zraft-service/testing";
import * as service from "./service.js";

test("only paid orders stay", () => {
  const cluster = new Cluster(service);
  const ann = cluster.as({ user: "ann" });
  const clerk = cluster.as({ user: "bob", claims: { role: "clerk" } });
  const tea = ann.call(service.place, { text: "Green tea", cents: 300 });
  const cake = ann.call(service.place, { text: "Cake", cents: 400 });

  assert.throws(() => ann.call(service.pay, { id: tea }), { kind: "forbidden" });
  clerk.call(service.pay, { id: tea });
  cluster.wait(3_600_000);

  assert.equal(ann.call(service.myOrders, { limit: 10 }).items.length, 1);
  assert.throws(() => clerk.call(service.pay, { id: cake }), { error: "unknown-order" });
});

test("indexes find orders by their price, their words and their coupon", () => {
  const cluster = new Cluster(service);
  const tea = { text: "Green tea", cents: 300, coupon: "WELCOME" };
  cluster.call(service.pay, { id: cluster.call(service.place, tea) });
  cluster.call(service.place, { text: "Cake", cents: 400 });

  assert.equal(cluster.call(service.paidFrom, { cents: 300 }), 1);
  assert.equal(cluster.call(service.search, { word: "TEA" })[0]?.text, "Green tea");
  assert.throws(() => cluster.call(service.place, tea), { error: "this coupon has been used" });
});

test("a cursor stays valid when its row is deleted", () => {
  const cluster = new Cluster(service);
  const ann = cluster.as({ user: "ann" });
  cluster.call(service.pay, { id: ann.call(service.place, { text: "Tea", cents: 300 }) });
  ann.call(service.place, { text: "Cake", cents: 400 });

  const first = ann.call(service.myOrders, { limit: 1 });
  cluster.wait(3_600_000);
  const second = ann.call(service.myOrders, { cursor: first.next, limit: 1 });
  assert.deepEqual([first.items[0]?.text, second.items[0]?.text, second.next], ["Cake", "Tea", null]);
});

test("a draft expires after an hour", () => {
  const cluster = new Cluster(service);
  const draft = () => cluster.run(() => service.drafts.get("ann"));
  cluster.as({ user: "ann" }).call(service.saveDraft, { text: "Tea" });

  cluster.wait(3_599_999);
  assert.equal(draft(), "Tea");
  cluster.wait(1);
  assert.equal(draft(), undefined);
});

test("each day gets its delivery slots", () => {
  const cluster = new Cluster(service);
  cluster.call(service.startSchedule);
  cluster.wait(7 * 24 * 3_600_000);

  const days = cluster.run(() => service.deliverySlots.all().count());
  assert.equal(days, 7);
});
