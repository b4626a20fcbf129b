// Runs both generated clients of `seats` against a node. Arguments: the node's URL and a token.

import assert from "node:assert/strict";
import { WebSocket } from "ws";
import { Zraft } from "zraft";

import { SeatsClient as JsonClient } from "./json_seats.js";
import { SeatsClient } from "./native_seats.js";

const [url = "", token] = process.argv.slice(2);
const zraft = new Zraft({ nodes: [url], token, WebSocket });

const json = new JsonClient(zraft, "seats");
assert.equal(typeof (await json.call.hold("json", 2))["until-ms"], "number");
assert.equal(await json.query.free("json"), 98);

const seats = new SeatsClient(zraft.cluster("seats"));
const { id, untilMs } = await seats.hold("native", 2);
assert.ok(untilMs > 1n << 40n);
assert.equal(await seats.confirm(id), undefined);
assert.equal(await seats.sold("native"), 2);

const session = await zraft.session("seats");
for (const client of [seats, new SeatsClient(session)] as SeatsClient[]) {
  const isSoldOut = (error: unknown) => SeatsClient.isError(error, "hold") && error.error === "98 seats are free";
  await assert.rejects(client.hold("native", 99), isSoldOut);
  for await (const free of client.live.free("native")) {
    assert.equal(free, 98);
    break;
  }
}
await new SeatsClient(session).here("native", { ephemeral: true });
assert.equal(await seats.present("native"), 1);
session.close();
