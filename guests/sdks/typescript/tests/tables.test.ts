import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster } from "zraft-service/testing";
import * as tables from "./parity/tables.js";

// tests/parity runs the same checks on a node.
for (const name of Object.keys(tables.checks)) {
  test(name, () => assert.equal(new Cluster(tables).call(tables.check, { name }), undefined));
}

test("tryPut ignores a row that has expired", () => {
  const cluster = new Cluster(tables);
  cluster.run(() => tables.users.putFor("ann", { org: 1, invite: "x" }, { until: cluster.now + 5 }));
  const tryBob = () => cluster.run(() => tables.users.tryPut("bob", { org: 1, invite: "x" }));
  assert.equal(tryBob()?.key, "ann");
  cluster.wait(5);
  assert.equal(tryBob(), undefined);
});
