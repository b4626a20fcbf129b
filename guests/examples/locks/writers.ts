import { Zraft } from "zraft";
import { withLock } from "./lock.js";

const nodes = ["http://127.0.0.1:7400", "http://127.0.0.1:7401", "http://127.0.0.1:7402"];
const zraft = new Zraft({ nodes, token: process.env.TOKEN });

/** Stands in for a database: `UPDATE report SET author = $1, token = $2 WHERE token <= $2`. */
let report = { author: "", token: 0n };
async function writeReport(author: string, token: bigint) {
  if (token < report.token) return console.log(`${author} was fenced off`);
  report = { author, token };
  console.log(`${author} wrote the report`);
}

const alice = await zraft.session("locks");
const bob = await zraft.session("locks");
const carol = await zraft.session("locks");

await withLock(alice, "report", (token) => writeReport("alice", token));

await withLock(bob, "report", async (bobsToken) => {
  console.log("bob holds the lock and stalls");
  const carolsTurn = withLock(carol, "report", (token) => writeReport("carol", token));
  console.log(`carol gets ${await carol.call("acquire", ["report"])} and waits`);
  console.log("bob's session ends");
  bob.close();
  await carolsTurn;
  // Bob wakes up, and still believes that he holds the lock.
  await writeReport("bob", bobsToken);
});

alice.close();
carol.close();
