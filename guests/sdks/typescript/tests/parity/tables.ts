/** Checks of scans, missing keys and duplicates, as a service. A node has faster paths for rows than a test has. */

import { allowRawKeys, command, fail, type Rows, store, t, table, timer } from "zraft-service";

allowRawKeys();

const items = table("items", { key: t.int, row: t.int });
const byPrice = items.index("items.price", ["$row"]);
const sameItems = table("items", { key: t.int, row: t.int, former: true });
const posts = table("posts", { key: t.int, row: t.list(t.int) });
const byTag = posts.computedIndex("posts.tag", { key: t.int }, (tags) => tags);

const Kind = t.enum(["plain", "rare"]);
const Mixed = t.record({ tag: t.option(t.string), kind: Kind, on: t.bool, mark: t.char, data: t.bytes, rank: t.int });
const mixed = table("mixed", { key: t.tuple(t.string, t.u8), row: Mixed });
const byAll = mixed.index("mixed.all", ["tag", "kind", "on", "mark", "data", "rank"]);

const User = t.record({ org: t.u8, invite: t.option(t.string), desk: t.option(t.u8) });
export const users = table("users", { key: t.string, row: User });
const byInvite = users.index("users.invite", ["invite"], { unique: true });
const byDesk = users.index("users.desk", ["org", "desk"], { unique: true });
const settings = table("settings", { key: t.option(t.string), row: t.u8 });
const pairs = table("pairs", { key: t.tuple(t.option(t.u8), t.u8), row: t.u8 });
const docs = table("docs", { key: t.u8, row: t.json() });
const drafts = table("drafts", { key: t.u8, row: t.option(t.record({ views: t.u8 })) });
const profiles = table("profiles", { key: t.u8, row: t.record({ views: t.option(t.u8) }) });
const members = table("members", { key: t.u8, row: t.unit });
const alarm = timer("alarm", t.unit, () => {});

function same(actual: unknown, expected: unknown): void {
  const [found, wanted] = [JSON.stringify(actual), JSON.stringify(expected)];
  if (found !== wanted) throw new Error(`expected ${wanted}, found ${found}`);
}

function refuses(run: () => unknown): void {
  try {
    run();
  } catch (error) {
    if (error instanceof TypeError) return;
  }
  throw new Error(`no TypeError from ${run}`);
}

/** Runs a check for numbers of rows around the ends of the pages that a scan reads. Each row is its key at first. */
function forSizes(check: (keys: number[]) => void): () => void {
  return () => {
    for (const length of [3, 17, 90]) {
      const keys = Array.from({ length }, (_, key) => key);
      items.clear();
      posts.clear();
      for (const key of keys) items.put(key, key);
      check(keys);
    }
  };
}

/** Returns what a loop has got. */
function visit<Item>(rows: Rows<Item>, body: (item: Item) => unknown): Item[] {
  const seen: Item[] = [];
  for (const item of rows) {
    seen.push(item);
    body(item);
  }
  return seen;
}

const keysIn = (entries: { key: number }[]) => entries.map(({ key }) => key);
const missing = undefined as never;

export const checks: Record<string, () => void> = {
  "a scan of an index yields a moved row once": forSizes((keys) => {
    same(keysIn(visit(byPrice.range({ before: 5000 }), ({ key, row }) => items.put(key, row + 100))), keys);
    same(keysIn(visit(byPrice.all().reverse(), ({ key, row }) => items.put(key, row - 100))), keys.toReversed());
  }),
  "a scan finds the row in an entry with any kind of field": forSizes((keys) => {
    mixed.clear();
    for (const rank of keys) {
      const tag = [null, "", "a\0"][rank % 3] ?? null;
      mixed.put(["\0", rank], { tag, kind: "plain", on: false, mark: "\0", data: Uint8Array.of(0, 0), rank });
    }
    const seen = visit(byAll.all(), ({ key, row }) => row.on || mixed.put(key, { ...row, on: true }));
    same(seen.length, keys.length);
  }),
  "a conversion that writes is a loop too": forSizes((keys) => {
    const clearing = byPrice.all().map(() => items.clear());
    same(clearing.toArray().length, 1);
    for (const key of keys) items.put(key, key);
    same(clearing.page(null, 500).items.length, 1);
  }),
  "a scan of a table skips the rows that its call has inserted": forSizes((keys) => {
    const moved = visit(items.range({ before: 5000 }), ({ key, row }) => {
      items.delete(key);
      sameItems.put(key + 1000, row);
    });
    same(keysIn(moved), keys);
    same(visit(items.all().reverse(), ({ key }) => key > 0 && items.put(key - 500, 0)).length, keys.length);
  }),
  "a scan of the store skips the keys that its call has inserted": forSizes((keys) => {
    const rows = store.range(new TextEncoder().encode("items"), new TextEncoder().encode("itemt"));
    let next = 1000;
    same(visit(rows, () => next < 2000 && items.put(next++, 0)).length, keys.length);
  }),
  "a loop gets the current values of later rows": forSizes((keys) => {
    const rows = visit(items.all(), ({ key, row }) => items.update(key + 1, () => row + 2));
    same(
      rows.map(({ row }) => row),
      keys.map((key) => 2 * key),
    );
  }),
  "a loop skips the rows that have left its table or their place in its index": forSizes((keys) => {
    const even = keys.filter((key) => key % 2 === 0);
    same(keysIn(visit(byPrice.all(), ({ key }) => items.update(key + 1, (row) => row + 1000))), even);
    same(keysIn(visit(items.all(), ({ key }) => items.delete(key + 1))), even);
    same(keysIn(visit(byPrice.all(), () => items.clear())), [0]);
  }),
  "an inner loop sees the writes before it, and the outer loop those of the inner": forSizes((keys) => {
    const outer = visit(items.all(), ({ key }) => {
      items.put(-1, 0);
      same(visit(items.all(), (inner) => inner.key > key && items.delete(inner.key)).length, keys.length + 1);
    });
    same(keysIn(outer), [0]);
  }),
  "iterators that stay open, or end in any order, change nothing": forSizes((keys) => {
    posts.put(0, []);
    const open = Array.from({ length: 12 }, () => posts.all()[Symbol.iterator]());
    for (const iterator of open) iterator.next();
    const seen = visit(byPrice.all(), ({ key, row }) => {
      items.delete(key + 1);
      items.put(key, row + 1000);
      open.shift()?.return?.();
    });
    for (const iterator of open) iterator.return?.();
    same(
      keysIn(seen),
      keys.filter((key) => key % 2 === 0),
    );
  }),
  "a computed index yields a row once for each key that it keeps": forSizes((keys) => {
    for (const key of keys) posts.put(key, [1, 2]);
    const seen = visit(byTag.all(), ({ key, row }) => posts.put(key, [...row, Math.min(row.length + 1, 9)]));
    same(
      seen.map(({ key, row }) => [key, row.length]),
      [2, 3].flatMap((length) => keys.map((key) => [key, length])),
    );
  }),

  "a missing value finds no row in a unique index": () => {
    users.clear();
    users.put("ann", { org: 1 });
    const found = [byInvite.find(null), byInvite.find(missing), byDesk.find([1, null]), byDesk.find([1, missing])];
    same(found.filter(Boolean), []);
    same([byInvite.by(null).count(), byDesk.by([1, null]).count()], [1, 1]);
  },
  "undefined is no key": () => {
    settings.put(null, 1);
    pairs.put([null, 1], 1);
    for (const method of ["get", "has", "delete", "take", "lifetime"] as const) {
      refuses(() => settings[method](missing));
      refuses(() => pairs[method]([missing, 1]));
    }
    refuses(() => settings.put(missing, 2));
    refuses(() => settings.update(missing, () => 2));
    refuses(() => settings.clearSome(missing));
    refuses(() => settings.range(5 as never));
    refuses(() => pairs.prefix([missing]));
    refuses(() => pairs.range({ from: [missing, 1] }));
    refuses(() => byInvite.by(missing));
    refuses(() => alarm.set(missing, 0, null));
    refuses(() => alarm.cancel(null as never));
    refuses(() => store.deleteRange(new Uint8Array(), missing));
    refuses(() => store.deleteRange(0 as never));
    refuses(() => store.putFor(Uint8Array.of(1), new Uint8Array(), { session: missing }));
    same([settings.get(null), pairs.get([null, 1])], [1, 1]);
  },

  "a missing result, a promise or a failure replaces no row": () => {
    for (const rows of [docs, drafts, profiles]) {
      rows.put(1, { views: 1 });
      for (const change of [() => {}, async (row: unknown) => row, () => fail("no")]) {
        refuses(() => rows.update(1, change as never));
      }
      refuses(() => rows.put(1, Promise.resolve({ views: 2 }) as never));
      same(rows.get(1), { views: 1 });
    }
  },

  "an update can store null": () => {
    docs.put(1, { views: 1 });
    docs.update(1, () => null);
    members.put(1, null);
    members.update(1, (() => {}) as never);
    same([docs.get(1) === null, members.has(1)], [true, true]);
  },

  "tryPut names the other row, and writes nothing": () => {
    users.clear();
    const ann = { org: 1, invite: "x", desk: 7 };
    const written = [users.tryPut("ann", ann), users.tryPut("ann", ann)];
    const exempt = [users.tryPut("bob", { org: 1 }), users.tryPut("cem", { org: 1, invite: null })];
    same([...written, ...exempt].filter(Boolean), []);
    same(users.tryPut("bob", { org: 2, invite: "x" }), { index: "users.invite", key: "ann" });
    same(users.tryPut("dan", { org: 1, desk: 7 }), { index: "users.desk", key: "ann" });
    same([users.get("bob")?.org, users.all().count()], [1, 3]);
  },
};

export const check = command({ callers: "users", args: { name: t.string } }, ({ name }) => {
  (checks[name] as () => void)();
});
