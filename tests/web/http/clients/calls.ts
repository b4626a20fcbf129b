// Calls a node through openapi-fetch, with the types that openapi-typescript has generated. Arguments: the node's URL
// and a token.

import assert from "node:assert/strict";

import createClient from "openapi-fetch";

import type { paths as Echo } from "./echo.js";
import type { paths as Seats } from "./seats.js";

/** Excludes `text/event-stream`, which would add `string` to the result type of each query. */
type Json = `application/${string}`;

const [baseUrl, token] = process.argv.slice(2);
const options = { baseUrl, headers: { authorization: `Bearer ${token}` } };

async function result<T>(request: Promise<{ data?: T; error?: unknown }>): Promise<T> {
  const { data, error } = await request;
  assert.equal(error, undefined);
  assert.ok(data !== undefined);
  return data;
}

{
  const seats = createClient<Seats, Json>(options);
  const path = { cluster: "seats" } as const;
  const two = { params: { path, header: { "Idempotency-Key": "fetch" } }, body: { event: "fetch", seats: 2 } };
  const ticket = await result(seats.POST("/v1/{cluster}/call/hold", two));
  assert.equal((await result(seats.POST("/v1/{cluster}/call/hold", two))).id, ticket.id);
  const query = { event: "fetch" };
  const free: number = await result(seats.GET("/v1/{cluster}/query/free", { params: { path, query } }));
  assert.equal(free, 98);
  const soldOut = await seats.POST("/v1/{cluster}/call/hold", { params: { path }, body: ["fetch", 99] });
  assert.deepEqual([soldOut.error?.status, soldOut.error?.applied], [422, "no"]);
  const body = { event: "fetch", seats: "2" };
  // @ts-expect-error: the number of seats must not be a string.
  const wrong = await seats.POST("/v1/{cluster}/call/hold", { params: { path }, body });
  const type: string | undefined = wrong.error?.type;
  assert.equal(wrong.error?.status, 400);
  if (type !== undefined) assert.match(type, /^urn:zraft:problem:/);
}

{
  const echo = createClient<Echo, Json>(options);
  const path = { cluster: "echo" } as const;
  const withQuery = <Query>(query: Query) => ({ params: { path, query } });
  for (const values of [[], [1], [2, 1]]) {
    assert.deepEqual(await result(echo.GET("/v1/{cluster}/query/numbers", withQuery({ values }))), values);
  }
  const texts = ["1", '"to be"', "", "a&b=c"];
  assert.deepEqual(await result(echo.GET("/v1/{cluster}/query/texts", withQuery({ values: texts }))), texts);
  assert.equal(await result(echo.GET("/v1/{cluster}/query/text", withQuery({ value: "1 + 1" }))), "1 + 1");
  assert.equal(await result(echo.GET("/v1/{cluster}/query/float", withQuery({ value: 3.4028235e38 }))), 3.4028235e38);
  const wide = "18446744073709551615";
  assert.equal(await result(echo.GET("/v1/{cluster}/query/wide", withQuery({ cluster: wide }))), wide);
  const items = [
    { count: 1, note: null },
    { count: 2, note: "null" },
  ];
  for (const value of items) {
    assert.deepEqual(await result(echo.GET("/v1/{cluster}/query/one-item", withQuery({ value }))), value);
  }
  const nested = withQuery({ values: JSON.stringify(items) });
  assert.deepEqual(await result(echo.GET("/v1/{cluster}/query/items", nested)), items);
  assert.deepEqual(await result(echo.POST("/v1/{cluster}/call/items", { params: { path }, body: [items] })), items);
}
