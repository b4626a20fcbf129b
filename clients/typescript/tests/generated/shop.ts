// Checks the types and conversions of a native client that has every type. `../../check` compiles and runs this file.

import assert from "node:assert/strict";
import { type Session, Zraft, ZraftError } from "zraft";

import { type Order, ShopClient, type ShopError } from "./native_shop.js";

const shop = new ShopClient(new Zraft({ nodes: ["http://127.0.0.1:1"] }).cluster("shop"));

/** Makes the next request get this response. The result receives the request. */
function respond(body: unknown, status = 200): { path?: string; body?: unknown } {
  const request = {};
  globalThis.fetch = async (url, init) => {
    const { pathname, searchParams } = new URL(String(url));
    const isLive = init?.method === "GET";
    Object.assign(request, { path: pathname, body: isLive ? String(searchParams) : JSON.parse(String(init?.body)) });
    return new Response(isLive ? `data: ${JSON.stringify(body)}\n\n` : JSON.stringify(body), { status });
  };
  return request;
}

const MAX = 2n ** 64n - 1n;
const order: Order = {
  lines: [{ productId: MAX, count: 2, note: null }],
  payment: { tag: "gift-card", value: [7n, "x"] },
  state: "in-stock",
};
const json = {
  lines: [{ "product-id": String(MAX), count: 2, note: null }],
  payment: { "gift-card": ["7", "x"] },
  state: "in-stock",
};

// A command is a call, and a query is a read that can be live.
let sent = respond(5);
assert.equal(await shop.buy(order), 5n);
assert.deepEqual(sent, { path: "/v1/shop/call/buy", body: { order: json, coupon: null, gift: null } });
sent = respond([
  { ...json, added: 1 },
  { lines: [], payment: "cash" },
]);
assert.deepEqual(await shop.list(null, 0n), [order, { lines: [], payment: { tag: "cash" }, state: null }]);
assert.equal(sent.path, "/v1/shop/query/list");
respond([json]);
for await (const orders of shop.live.list(1, MAX)) {
  assert.deepEqual(orders, [order]);
  break;
}

sent = respond("AP8=");
assert.deepEqual(await shop.lines12(Uint8Array.of(255), ["read"]), Uint8Array.of(0, 255));
assert.deepEqual(sent.body, { data: "/w==", rights: ["read"] });
sent = respond([{ ok: true }, { err: null }]);
const results = await shop.numbers([1, 2, 3, 4, 5, 6, -1n, 1n, Number.NaN], [[]]);
assert.deepEqual(results, [{ tag: "ok", value: true }, { tag: "err" }]);
assert.deepEqual(sent.body, { all: [1, 2, 3, 4, 5, 6, "-1", "1", "NaN"], nested: [[]] });
respond([]);
assert.deepEqual(await shop.lines1({ from: 0.5 }), []);

// A function's error is typed by its method.
respond({ status: 422, detail: "no", applied: "no", error: { missing: [String(MAX)] } }, 422);
const error: unknown = await shop.buy(order).catch((error) => error);
assert.ok(error instanceof ZraftError && !ShopClient.isError(error, "live_"));
assert.ok(ShopClient.isError(error) && error.method === "buy" && error.error.tag === "missing");
assert.deepEqual(error.error.value satisfies bigint[], [MAX]);
respond({ status: 409, detail: "taken", type: "urn:zraft:problem:duplicate" }, 409);
await assert.rejects(shop.buy(order), (error) => !ShopClient.isError(error));
respond({ bytes: "", "to-string": -1, "a-1": 1, a1: 2 });
const fields: ShopError = { bytes: new Uint8Array(), toString: -1n, a1: 1, a12: 2 };
assert.deepEqual(await shop.live_(fields), fields);

// Values of other types are never passed on.
respond([{ lines: [] }]);
await assert.rejects(shop.list(null, 0n), { status: 502, message: /generate the client again: payment: / });
// @ts-expect-error: 64-bit integers are bigints.
await assert.rejects(shop.list(null, 2 ** 60), { status: 400, message: /after: expected a bigint/ });
// @ts-expect-error: only a session has ephemeral calls.
await assert.rejects(shop.lease(1, null, { ephemeral: true }), TypeError);

export function types(session: Session): ShopClient[] {
  const inSession = new ShopClient(session);
  inSession.lease(1, null, { ephemeral: true });
  shop.buy(order, null, null, { requestId: "a" });
  // @ts-expect-error: the function takes no ephemeral calls.
  inSession.buy(order, null, null, { ephemeral: true });
  // @ts-expect-error: a session has no request IDs.
  inSession.buy(order, null, null, { requestId: "a" });
  // @ts-expect-error: a command cannot be live.
  shop.live.buy(order);
  // @ts-expect-error: nor can it be a query.
  shop.query.buy(order);
  // @ts-expect-error: the function is for the host.
  shop.sweep("sweep");
  // @ts-expect-error: the function returns no error.
  ShopClient.isError(error, "list");
  return [shop, inSession];
}
