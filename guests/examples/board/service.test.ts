import assert from "node:assert/strict";
import { test } from "node:test";
import { type Client, Cluster } from "zraft-service/testing";
import * as service from "./service.js";

const NOTHING_TO_UNDO = { error: "there is nothing to undo" };

function start() {
  const cluster = new Cluster(service);
  return { cluster, ann: cluster.as({ user: "ann" }), bob: cluster.as({ user: "bob" }) };
}

function add(client: Client, text: string): number {
  return client.call(service.add, { text, color: "blue", x: 10, y: 20 });
}

/** The text and the position of each note. */
function notes(client: Client): string[] {
  return client.call(service.notes).map(({ text, x, y }) => `${text} ${x} ${y}`);
}

test("notes are written, moved and deleted within limits", () => {
  const { ann } = start();
  const id = add(ann, "tea");
  ann.call(service.write, { id, text: "green tea" });
  ann.call(service.move, { id, x: 30, y: 2 ** 32 - 1 });
  assert.deepEqual(notes(ann), [`green tea 30 ${service.MAX_Y}`]);
  ann.call(service.write, { id, text: "🍵".repeat(service.MAX_CHARS) });
  assert.throws(() => ann.call(service.write, { id, text: "x".repeat(service.MAX_CHARS + 1) }), /at most/);
  ann.call(service.delete, { id });
  assert.throws(() => ann.call(service.move, { id, x: 0, y: 0 }), /deleted/);
  assert.deepEqual(notes(ann), []);
});

test("a full board takes neither a new note nor a restored one", () => {
  const { ann, bob } = start();
  bob.call(service.delete, { id: add(bob, "milk") });
  for (let count = 0; count < service.MAX_NOTES; count++) add(ann, "");
  assert.throws(() => add(ann, ""), /delete some/);
  assert.throws(() => bob.call(service.undo), /delete some/);
});

test("users undo their own changes", () => {
  const { ann, bob } = start();
  const [tea, milk] = [add(ann, "tea"), add(bob, "milk")];
  ann.call(service.move, { id: tea, x: 5, y: 5 });
  ann.call(service.delete, { id: milk });
  ann.call(service.undo);
  assert.deepEqual(notes(ann), ["tea 5 5", "milk 10 20"]);
  ann.call(service.undo);
  assert.deepEqual(notes(ann), ["tea 10 20", "milk 10 20"]);
  ann.call(service.undo);
  assert.throws(() => ann.call(service.undo), NOTHING_TO_UNDO);
  bob.call(service.undo);
  assert.deepEqual(notes(ann), []);
});

test("undo skips a note that somebody else has changed since", () => {
  const { ann, bob } = start();
  add(ann, "first");
  bob.call(service.write, { id: add(ann, "second"), text: "bob's" });
  ann.call(service.undo);
  assert.deepEqual(notes(ann), ["bob's 10 20"]);
  assert.throws(() => ann.call(service.undo), NOTHING_TO_UNDO);
});

test("a limited number of changes is kept, for a day", () => {
  const { cluster, ann } = start();
  for (let count = 0; count < service.MAX_CHANGES + 5; count++) add(ann, "");
  for (let count = 0; count < service.MAX_CHANGES; count++) ann.call(service.undo);
  assert.throws(() => ann.call(service.undo), NOTHING_TO_UNDO);
  assert.equal(notes(ann).length, 5);
  add(ann, "");
  cluster.wait(service.CHANGE_LIFETIME_MS);
  assert.throws(() => ann.call(service.undo), NOTHING_TO_UNDO);
});

test("people are present until their session ends", () => {
  const { cluster, ann } = start();
  assert.throws(() => ann.call(service.here), /with a session/);
  const enter = (user: string) => {
    const session = cluster.openSession();
    cluster.as({ user, session }).call(service.here);
    return session;
  };
  const [, session] = [enter("bob"), enter("ann"), enter("ann")];
  assert.deepEqual(ann.call(service.people), ["ann", "ann", "bob"]);
  cluster.endSession(session);
  assert.deepEqual(ann.call(service.people), ["ann", "bob"]);
});
