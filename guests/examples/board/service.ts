/** A board of notes that several people write, move and delete at the same time: the whole server of `page/`. */

import { command, context, fail, type Infer, query, t, table } from "zraft-service";

export const MAX_NOTES = 500;
export const MAX_CHARS = 1_000;
export const MAX_X = 1_800;
export const MAX_Y = 1_200;

/** The number of changes that one user can undo, and for how long. */
export const MAX_CHANGES = 50;
export const CHANGE_LIFETIME_MS = 24 * 3_600_000;

export const Color = t.enum(["yellow", "green", "blue", "pink"]);

/** `x` and `y` are the pixels from the left and the upper edge of the board. */
export const Note = t.record({ id: t.uint, text: t.string, color: Color, x: t.u32, y: t.u32, author: t.string });
type Note = Infer<typeof Note>;

/** What a user has done to a note. Without `before` it was added, and without `after` it was deleted. */
const Change = t.record({ id: t.uint, before: t.option(Note), after: t.option(Note) });

const board = table("notes", { key: t.uint, row: Note });
/** The changes of each user, oldest first. */
const changes = table("changes", { key: t.tuple(t.string, t.uint), row: Change });
/** The name of the user of each session. */
const present = table("present", { key: t.uint, row: t.string });

/** Returns all notes, in the order in which they were added. */
export const notes = query({ callers: "users", returns: t.list(Note) }, () => {
  return Array.from(board.all(), ({ row }) => row);
});

/** Adds a note, and returns its ID. */
export const add = command(
  { callers: "users", args: { text: t.string, color: Color, x: t.u32, y: t.u32 }, returns: t.uint, errors: t.string },
  ({ text, color, x, y }) => {
    checkText(text);
    checkRoom();
    const id = context.nextId();
    change(id, null, { id, text, color, ...onBoard(x, y), author: user() });
    return id;
  },
);

/** Moves a note. */
export const move = command(
  { callers: "users", args: { id: t.uint, x: t.u32, y: t.u32 }, errors: t.string },
  ({ id, x, y }) => {
    const before = find(id);
    change(id, before, { ...before, ...onBoard(x, y) });
  },
);

/** Replaces the text of a note. */
export const write = command(
  { callers: "users", args: { id: t.uint, text: t.string }, errors: t.string },
  ({ id, text }) => {
    checkText(text);
    const before = find(id);
    change(id, before, { ...before, text });
  },
);

/** Deletes a note. */
const remove = command({ callers: "users", args: { id: t.uint }, errors: t.string }, ({ id }) => {
  change(id, find(id), null);
});

export { remove as delete };

/** Undoes the caller's last change of a note that nobody has changed since. It remembers 50 changes, for a day. */
export const undo = command({ callers: "users", errors: t.string }, () => {
  for (const { key, row } of changes.prefix([user()]).reverse()) {
    changes.delete(key);
    const { id, before = null, after = null } = row;
    // Undoing it would discard somebody else's change.
    if (!isSame(board.get(id) ?? null, after)) continue;
    if (after === null) checkRoom();
    return set(id, after, before);
  }
  return fail("there is nothing to undo");
});

/** Marks the caller as present until the session ends. */
export const here = command({ callers: "users", ephemeral: true, errors: t.string }, () => {
  const session = context.session();
  if (session === undefined) return fail("only clients with a session can be present");
  if (!present.putFor(session, user(), { session })) return fail("the session has ended");
});

/** Returns who is at the board: one name for each session. */
export const people = query({ callers: "users", returns: t.list(t.string) }, () => {
  return Array.from(present.all(), ({ row }) => row).sort();
});

/** The caller's name. Administrators have none, and no client can have this one. */
function user(): string {
  return context.user() ?? "(administrator)";
}

/** Changes a note so that the caller can undo it. */
function change(id: number, before: Note | null, after: Note | null): void {
  if (isSame(before, after)) return;
  set(id, before, after);
  const own = changes.prefix([user()]);
  const oldest = own.count() >= MAX_CHANGES ? own.first() : undefined;
  if (oldest) changes.delete(oldest.key);
  changes.putFor([user(), context.nextId()], { id, before, after }, { until: context.now() + CHANGE_LIFETIME_MS });
}

function set(id: number, from: Note | null, to: Note | null): void {
  if (to === null) board.delete(id);
  else if (from === null) board.insert(id, to);
  else board.put(id, to);
}

/** Compares two states of one note. Its other fields never change. */
function isSame(a: Note | null, b: Note | null): boolean {
  return a?.text === b?.text && a?.x === b?.x && a?.y === b?.y;
}

function onBoard(x: number, y: number): { x: number; y: number } {
  return { x: Math.min(x, MAX_X), y: Math.min(y, MAX_Y) };
}

function find(id: number): Note {
  const note = board.get(id);
  if (!note) throw fail("somebody has deleted this note");
  return note;
}

function checkText(text: string): void {
  // A character takes one or two code units. Splitting a huge string would use up the call's fuel.
  const isTooLong = text.length > 2 * MAX_CHARS || [...text].length > MAX_CHARS;
  if (isTooLong) throw fail(`a note has at most ${MAX_CHARS} characters`);
}

function checkRoom(): void {
  if (board.all().count() >= MAX_NOTES) throw fail(`the board has room for ${MAX_NOTES} notes: delete some`);
}
