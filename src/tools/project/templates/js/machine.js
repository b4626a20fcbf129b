// A replicated counter. A command is a number in JSON that is added to the sum, and the reply is the new sum.
//
// A query is `null`, and its reply is the sum. zraft runs the same commands in the same order on every replica, and all
// replicas must reach the same state. So use only the state and the arguments of the call. To refuse a command or a
// query, return a reply with the tag `err`; in `apply` and `query` an exception ends the instance. The other functions
// refuse by throwing a string.

// Names the format of the state in snapshots. Change it when an older snapshot would be misread.
const VERSION = "counter 1";

let count = 0;

class SnapshotReader {
  // Equal states must give equal bytes.
  rest = encode(count);

  next(maxBytes) {
    const chunk = this.rest.slice(0, maxBytes);
    // Unlike `slice`, this does not copy the rest for each chunk.
    this.rest = this.rest.subarray(chunk.length);
    return chunk.length > 0 ? chunk : undefined;
  }
}

class SnapshotWriter {
  text = "";

  // A chunk may end anywhere. The state is plain ASCII, so no chunk ends within a character.
  write(chunk) {
    this.text += new TextDecoder().decode(chunk);
  }

  static finish(writer) {
    const restored = decode(writer.text);
    if (restored === undefined) throw "the snapshot is not a number";
    count = restored;
  }
}

export const machine = {
  version: () => VERSION,

  init(config) {
    if (config.length > 0) throw "the counter takes no config";
  },

  apply: (commands) => commands.map(apply),

  query(request) {
    if (new TextDecoder().decode(request) !== "null") {
      return { reply: { tag: "err", val: "malformed query: it must be null" }, watched: [] };
    }
    return { reply: { tag: "ok", val: encode(count) }, watched: [] };
  },

  // The counter has no ephemeral data.
  expireSession: (index, timeMs, session) => [],

  snapshot: () => new SnapshotReader(),

  restore(origin) {
    if (origin.version !== VERSION) {
      throw `the snapshot's format is '${origin.version}' and this backend reads '${VERSION}'`;
    }
    return new SnapshotWriter();
  },

  SnapshotReader,
  SnapshotWriter,
};

function apply(command) {
  const by = decode(new TextDecoder().decode(command.data));
  if (by === undefined) return refuse("malformed command: it must be a whole number");
  // Larger numbers are not exact in JavaScript.
  if (!Number.isSafeInteger(count + by)) return refuse("the counter is full");
  count += by;
  return { reply: { tag: "ok", val: encode(count) }, changed: [] };
}

function refuse(reason) {
  return { reply: { tag: "err", val: reason }, changed: [] };
}

function encode(number) {
  return new TextEncoder().encode(String(number));
}

// Returns a whole number, or undefined. Must not throw, whatever a client sends.
function decode(text) {
  try {
    const number = JSON.parse(text);
    // Adding 0 turns -0 into 0. The two would be written differently.
    return Number.isSafeInteger(number) ? number + 0 : undefined;
  } catch {
    return undefined;
  }
}
