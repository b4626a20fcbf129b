// Contends for a lock until it is killed, and uses a resource while it holds it.
//
//   TOKEN=… node lock.js CLUSTER RESOURCE_URL NODE_URL...

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { WebSocket } from "ws";

import { Zraft, ZraftError } from "../../typescript/dist/index.js";

const STEPS = 20;
const RETRY_PAUSE_MS = 100;

const [cluster, resource, ...nodes] = process.argv.slice(2);
const name = `typescript-${randomUUID()}`;
const zraft = new Zraft({ nodes, token: process.env.TOKEN, WebSocket });

for (;;) {
  let locks;
  try {
    locks = await zraft.locks(cluster);
    for (;;) {
      const lock = await locks.acquire("door");
      for (let step = 0; step < STEPS && !lock.signal.aborted; step += 1) {
        await (await fetch(resource, { method: "POST", body: `${lock.token} ${name} ${step}` })).text();
      }
      await lock.release();
    }
  } catch (error) {
    if (!(error instanceof ZraftError)) throw error;
    console.error(`${name}: ${error.detail}`);
    locks?.close();
    await sleep(RETRY_PAUSE_MS);
  }
}
