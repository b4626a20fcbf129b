/** Wrong arguments are errors of the compiler. It checks this file, which never runs. */

import { command, fail, query, request, stream, t, table, timer, webhook } from "zraft-service";
import { Cluster } from "zraft-service/testing";

const Order = t.record({ cents: t.u32, note: t.option(t.string), to: t.record({ city: t.string }) });
const orders = table("orders", { key: t.tuple(t.string, t.uint), row: Order });
const places = orders.index("orders.place", ["$key.0", "to.city"]);
const later = timer("later", t.enum(["soon", "never"]), () => {});
const Problem = t.variant({ closed: null, missing: t.list(t.uint) });

const order = command({ callers: "users", args: { id: t.uint }, returns: t.string, errors: Problem }, ({ id }) => {
  orders.put(["shop", id], { cents: 1, to: { city: "Oslo" } });
  // @ts-expect-error: the key
  orders.get(["shop", "1"]);
  // @ts-expect-error: a missing field
  orders.put(["shop", id], { cents: 1 });
  // @ts-expect-error: a prefix
  orders.prefix([1]);
  // @ts-expect-error: a bound
  orders.range({ from: "shop" });
  // @ts-expect-error: the key in an index
  places.by(["shop", 1]);
  // @ts-expect-error: the data of a timer
  later.set(id, 0, "later");
  const ids = [id];
  return id === 0
    ? fail({ tag: "missing", value: ids })
    : (places.prefix(["shop"]).first()?.row.to.city ?? fail({ tag: "closed" }));
});

const State = t.enum(["open", "paid"]);
orders.computedIndex("orders.state", { key: t.tuple(State, t.u32) }, (row) => [["open", row.cents]]);
table("states", {
  key: t.u8,
  row: t.record({ state: State }),
  version: 2,
  convert: (old) => ({ state: old.version === 1 ? "paid" : "open" }),
});
query({ callers: "users", returns: Problem }, () => ({ tag: "closed" }));
query({ callers: "users", returns: t.tuple(t.u32, State) }, () => {
  return [1, "open"];
});
const first = ["shop", 1] as const;
query({ callers: "users", returns: t.option(Order) }, () => orders.get(first));

// @ts-expect-error: a field of an index
orders.index("orders.town", ["to.town"]);
// @ts-expect-error: the result
query({ callers: "users", returns: t.u32 }, () => "1");
// @ts-expect-error: an error that is not declared
query({ callers: "users", returns: t.u32 }, () => fail("no"));
// @ts-expect-error: an error of another type
query({ callers: "users", errors: Problem }, () => fail({ tag: "open" }));
// @ts-expect-error: a promise
command({ callers: "users" }, async () => {});
// @ts-expect-error: a result that is not declared
query({ callers: "users" }, () => 1);
// @ts-expect-error: a parameter that is not declared
query({ callers: "users", args: { id: t.uint } }, ({ name }) => void name);
// @ts-expect-error: the callers
query({ callers: "everybody" }, () => {});

const cluster = new Cluster({ order });
cluster.call(order, { id: 1 }).toUpperCase();
// @ts-expect-error: an argument
cluster.call(order, { id: "1" });
// @ts-expect-error: a missing argument
cluster.call(order);

const states = stream("states", { data: State, readers: "users" });
cluster.events(states)[0]?.toUpperCase();
cluster.changes(orders)[0]?.row?.cents.toFixed();
// @ts-expect-error: an event
states.emit("closed");
// @ts-expect-error: the readers
stream("states", { data: State });

const charge = request("charge", { endpoint: "payments", state: State }, (state, response) => {
  states.emit(state);
  // @ts-expect-error: the outcome can be unknown
  response.status;
});
cluster.requests(charge)[0]?.state.toUpperCase();
// @ts-expect-error: the state
charge.send({ method: "GET" }, "closed");
// @ts-expect-error: two bodies
charge.send({ method: "POST", json: 1, form: {} }, "open");

webhook("github", { secret: "github", headers: ["X-GitHub-Event"] }, ({ headers }) => {
  headers["x-github-event"]?.toUpperCase();
  // @ts-expect-error: a header that is not declared
  headers.cookie;
});
// @ts-expect-error: a kind of request
cluster.deliver(charge, { id: "a" });
