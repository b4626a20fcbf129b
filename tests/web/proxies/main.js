// Tests clients behind nginx and HAProxy. Both proxies front the same three nodes, which the last tests kill.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import https from "node:https";
import { after, test as nodeTest } from "node:test";

import { Client } from "./client.js";
import { Nodes, PATIENT, until } from "./nodes.js";
import { NODE_NAME, Proxy } from "./proxy.js";

const PROGRAMS = ["nginx", "haproxy"];
const VERSIONS = ["1.1", "2"];
const [HOLD, SESSION] = ["/v1/seats/call/hold", "/v1/seats/session"];
const free = (event) => `/v1/seats/query/free?event=${event}`;
const times = (count, make) => Promise.all(Array.from({ length: count }, (_, number) => make(number)));
const test = (name, body) => nodeTest(name, { timeout: 300_000 }, body);

const nodes = await Nodes.start(3, { hasTokens: true, httpsName: NODE_NAME, flags: () => [PATIENT] });
await nodes.zraft("create", "--service", "seats", ...nodes.peers("seats"));
await nodes.untilReady("seats");
const [ca, cert, key] = ["ca", "cert", "key"].map((name) => readFileSync(nodes.credentials(0)[name]));
const token = await nodes.token("alice");
const started = [];
const proxies = await startBoth();

after(async () => {
  await Promise.all(started.map((proxy) => proxy.stop()));
  await nodes.stop();
});

async function startBoth() {
  const both = await Promise.all(PROGRAMS.map((program) => Proxy.start(program, nodes)));
  started.push(...both);
  return Object.fromEntries(PROGRAMS.map((program, number) => [program, both[number]]));
}

/** Creates a client that is closed when the test ends. */
function connect(context, proxy, version = "2") {
  const client = new Client(proxy.url, version, { ca, token });
  context.after(() => client.close());
  return client;
}

/**
 * Simulates a node that dies after it has applied a call. It forwards requests to a real node, but if a request has the
 * `lose` header, it closes the connection instead of responding. With `lose: body`, it sends the headers first.
 */
async function startLossyRelay(context, node) {
  const server = https.createServer({ cert, key }, (request, response) => {
    const { host, ...headers } = request.headers;
    const forwarded = https.request(node + request.url, { method: request.method, headers, ca }, (answer) => {
      if (headers.lose === undefined) return answer.pipe(response.writeHead(answer.statusCode, answer.headers));
      answer.resume();
      request.socket.end(headers.lose === "body" ? "HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n" : "");
    });
    request.pipe(forwarded).on("error", () => request.socket.destroy());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close().closeAllConnections());
  return `127.0.0.1:${server.address().port}`;
}

for (const [program, proxy] of Object.entries(proxies)) {
  for (const version of VERSIONS) {
    const name = `${program}-${version}`;

    test(`${name}: calls, queries and the errors of nodes pass`, async (context) => {
      const client = connect(context, proxy, version);
      const held = await times(3, () => client.request(HOLD, [name, 2], { "idempotency-key": name }));
      for (const { status, body, headers } of held) {
        assert.deepEqual([status, body], [200, held[0].body]);
        assert.ok(Number(headers["zraft-index"]) > 0);
      }
      assert.equal((await client.request(free(name))).body, 98);
      const { status, body } = await client.request(HOLD, [name, 99]);
      assert.deepEqual([status, body.applied], [422, "no"]);
      const long = await client.request(free(name), undefined, { authorization: `Bearer ${"x".repeat(15_000)}` });
      assert.equal(long.status, 401, "a long token reaches the node");
    });

    test(`${name}: events arrive one by one`, async (context) => {
      const client = connect(context, proxy, version);
      const events = await client.follow(free(`events-${name}`));
      for (const count of [100, 99, 98]) {
        await until(`${count} seats are free`, () => events.answers.at(-1) === count);
        await client.request(HOLD, [`events-${name}`, 1]);
      }
    });

    test(`${name}: a call whose answer is lost runs once, and is reported as maybe applied`, async (context) => {
      const upstreams = await times(3, (number) => startLossyRelay(context, nodes.urls[number]));
      const lossy = await Proxy.start(program, nodes, { upstreams });
      context.after(() => lossy.stop());
      const [client, event] = [connect(context, lossy, version), `lost-${name}`];
      // Proxies and clients retry most readily on connections that they reuse.
      for (let round = 0; round < 3; round += 1) assert.equal((await client.request(free(event))).body, 100);
      const { status, body } = await client.request(HOLD, [event, 1], { lose: "all" });
      assert.deepEqual([status, body.applied], [504, "maybe"]);
      assert.equal((await client.request(free(event))).body, 99);
      // Clients retry automatically after REFUSED_STREAM.
      const cut = await client.request(HOLD, [event, 1], { lose: "body" }).catch((error) => error);
      assert.doesNotMatch(String(cut.message), /REFUSED_STREAM|socket hang up/);
      assert.equal((await connect(context, proxy).request(free(event))).body, 98);
    });
  }

  test(`${program}: a connection has room for calls beside more event streams than the default allows`, async (context) => {
    const [client, event] = [connect(context, proxy), `many-${program}`];
    const streams = [];
    while (streams.length < 130) streams.push(...(await times(10, () => client.follow(free(event)))));
    assert.equal((await client.request(HOLD, [event, 1])).status, 200);
    await until("all have the new answer", () => streams.every(({ answers }) => answers.at(-1) === 99));
  });

  test(`${program}: a page opens a session with its token, whatever its origin`, async (context) => {
    for (const origin of [proxy.url, "https://other.example"]) {
      const socket = await connect(context, proxy).socket(SESSION, origin);
      context.after(() => socket.terminate());
      assert.equal((await socket.ask({ id: 1, query: "free", arguments: ["none"] })).result, 100);
    }
  });

  test(`${program}: only /v1/ is passed on, with bodies of up to 2 MiB`, async (context) => {
    const client = connect(context, proxy, "1.1");
    for (const path of ["/metrics", "/console", "/livez", "/readyz/..%2Fv1%2Fseats", `/?access_token=${token}`]) {
      const { status, body } = await client.request(path);
      assert.deepEqual([status, typeof body], [404, "string"], path);
    }
    const query = (bytes) => connect(context, proxy).request("/v1/seats/query/none", ["x".repeat(bytes - 4)]);
    assert.equal((await query(2 << 20)).status, 404);
    const { status, body } = await query((2 << 20) + 1);
    assert.deepEqual([status, body.applied], [413, "no"]);
  });
}

test("calls, event streams and sessions fail over when a node is killed", async (context) => {
  const users = [];
  for (const [program, proxy] of Object.entries(await startBoth())) {
    const [client, event] = [connect(context, proxy), `failover-${program}`];
    // A fresh proxy uses the nodes round-robin, so each node gets one stream and one socket.
    const streams = await times(3, () => client.follow(free(event)));
    const sockets = await times(3, () => client.socket(SESSION));
    context.after(() => sockets.forEach((socket) => socket.terminate()));
    const call = { id: 1, call: "hold", arguments: [event, 1] };
    for (const socket of sockets) socket.first = await socket.ask(call);
    users.push({ client, event, streams, sockets, call });
  }
  await nodes.kill(((await nodes.leaderOf("seats")) + 1) % 3);
  await times(users.length, async (number) => {
    const { client, event, streams, sockets, call } = users[number];
    const lost = await until("a socket has ended", () => sockets.find((socket) => socket.readyState === socket.CLOSED));
    const resumed = await client.socket(SESSION);
    sockets.push(resumed);
    assert.equal((await resumed.ask({ id: 2, resume: lost.ticket, calls: 1, answered: 0 })).result, null);
    assert.deepEqual((await resumed.ask(call)).result, lost.first.result);

    await until("a stream has ended", () => streams.some(({ isOpen }) => !isOpen));
    streams.push(await client.follow(free(event)));
    for (let round = 0; round < 6; round += 1) assert.equal((await client.request(HOLD, [event, 1])).status, 200);
    await until("three streams go on", () => streams.filter(({ answers }) => answers.at(-1) === 91).length === 3);
  });
});

test("without any node, calls get a problem and event sources connect again", async (context) => {
  await times(3, (number) => nodes.kill(number));
  await times(PROGRAMS.length, async (number) => {
    const client = connect(context, proxies[PROGRAMS[number]]);
    const { status, body } = await client.request(HOLD, ["none", 1]);
    assert.deepEqual([status, body.status, body.applied], [504, 504, "maybe"]);
    const events = await client.follow(free("none"));
    await until("the stream has ended", () => !events.isOpen);
    assert.deepEqual(
      [events.status, events.headers["content-type"], events.text],
      [200, "text/event-stream", "retry: 1000\n\n"],
    );
  });
});

test("no log has a token", async () => {
  for (const proxy of started) {
    await until("requests are logged", () => proxy.log.includes('"GET /v1/seats/query/free" 200'));
    await proxy.stop();
    assert.ok(!proxy.log.includes(token.split(".")[2]) && !proxy.log.includes("access_token"), proxy.log);
  }
});
