import { setTimeout as sleep } from "node:timers/promises";
import { type Session, Zraft, ZraftError } from "zraft";
import { ElectionClient } from "./client-api.js";

const nodes = ["http://127.0.0.1:7400", "http://127.0.0.1:7401", "http://127.0.0.1:7402"];
const zraft = new Zraft({ nodes, token: process.env.TOKEN });
const me = process.argv[2] ?? "anonymous";

/** Does one step of the leader's job. Send the term with every write to another system. */
async function work(_term: bigint) {
  await sleep(200);
}

async function run(election: ElectionClient) {
  const term = await election.campaign(me);
  for await (const leader of election.live.leader()) {
    if (!leader || leader.term > term) return; // This candidate's row is gone, so its session has ended.
    if (leader.term === term) break;
    console.log(`${me} follows ${leader.name}`);
  }

  console.log(`${me} leads`);
  // The query waits while the cluster is unreachable, so a leader that is cut off stops working.
  while ((await election.leader())?.term === term) await work(term);
}

let session: Session | undefined;
let isStopping = false;
// Closing the session lets the successor take over without waiting for it to expire.
process.on("SIGTERM", () => {
  isStopping = true;
  session?.close();
});

while (!isStopping) {
  try {
    session = await zraft.session("election");
    if (!isStopping) await run(new ElectionClient(session));
  } catch (error) {
    // 0: the session has ended, or no node has answered. 503: the cluster is unavailable.
    if (!(error instanceof ZraftError && [0, 503].includes(error.status))) throw error;
    if (!isStopping) console.error(`${me} campaigns again: ${error.detail}`);
  } finally {
    session?.close();
  }
}
