/** A worker that pretends to resize images. `zraft dev` generates its client, `client-api.ts`. */

import { Zraft } from "zraft";
import { type Job, JobsClient } from "./client-api.js";

const CLAIM_TIMEOUT_MS = 60_000;
const RETRY_AFTER_MS = 500;

const nodes = ["http://127.0.0.1:7400", "http://127.0.0.1:7401", "http://127.0.0.1:7402"];
const jobs = new JobsClient(new Zraft({ nodes, token: process.env.TOKEN }).cluster("jobs"));

async function work(job: Job) {
  if (job.payload === "corrupt.png") throw new Error("not an image");
  console.log(`resized ${job.payload} on attempt ${job.attempt}`);
}

async function handle(job: Job) {
  try {
    await work(job);
  } catch (error) {
    console.log(`failed on ${job.payload}: ${error}`);
    return jobs.extend(job.id, job.attempt, RETRY_AFTER_MS);
  }
  return jobs.finish(job.id, job.attempt);
}

while (true) {
  const job = await jobs.claim(CLAIM_TIMEOUT_MS);
  if (!job) {
    for await (const hasWork of jobs.live.hasWork()) if (hasWork) break;
    continue;
  }
  try {
    await handle(job);
  } catch (error) {
    if (!JobsClient.isError(error)) throw error;
    console.log(`too slow for ${job.payload}: ${error.error}`);
  }
}
