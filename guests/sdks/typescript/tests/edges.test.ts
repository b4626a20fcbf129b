import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { Cluster } from "zraft-service/testing";
import * as edges from "../examples/edges.js";

test("odd values fare as on a node", () => {
  // zraft's own tests compare the engine with the same file.
  const file = new URL("observed.txt", import.meta.url);
  const observed = `${new Cluster(edges).call(edges.observe).join("\n")}\n`;
  if (process.env.UPDATE_GOLDENFILES) writeFileSync(file, observed);
  assert.equal(observed, readFileSync(file, "utf8"));
});

test("a migration runs in steps, and a failure undoes them all", () => {
  const cluster = new Cluster(edges);
  cluster.run(() => [1, 2, 3].forEach((id) => edges.oldBookings.put(id, { account: "ann", amount: 1 })));
  assert.throws(() => cluster.migrate(new TextEncoder().encode("x")), { error: "no argument, but x" });
  assert.equal(
    cluster.run(() => edges.oldBookings.all().count()),
    3,
  );
  assert.equal(cluster.migrate(), 2);
  assert.equal(
    cluster.run(() => edges.oldBookings.all().count()),
    0,
  );
});
