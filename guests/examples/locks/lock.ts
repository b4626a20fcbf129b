import type { Session } from "zraft";
import { LocksClient } from "./client-api.js";

/** Waits for a lock, runs `work` with its fencing token, and releases the lock. */
export async function withLock<T>(session: Session, name: string, work: (token: bigint) => Promise<T>): Promise<T> {
  const locks = new LocksClient(session);
  let token = await locks.acquire(name);
  while (token === null) {
    // A live query starts with the current answer, so a release just before this line is not missed.
    for await (const isHeld of locks.live.isHeld(name)) if (!isHeld) break;
    token = await locks.acquire(name);
  }
  try {
    return await work(token);
  } finally {
    await locks.release(name).catch((error) => {
      // If the session has ended, the lock is already gone.
      if (session.state !== "ended") throw error;
    });
  }
}
