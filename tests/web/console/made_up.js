// Synthetic data in the format that a node sends, for states that are hard to produce on real nodes.

const NODES = ["db1.example.com:7400", "db2.example.com:7400", "db3.example.com:7400"];

/** Builds a response with `count` clusters, whose names and messages begin with `text`. */
export function changes(count, text = "") {
  const now = Date.now();
  const clusters = Array.from({ length: count }, (_, number) => cluster(number, text, now));
  const times = Array.from({ length: 120 }, (_, at) => now - (119 - at) * 5000);
  const wave = (height, at) => Math.round(height * (2 + Math.sin(at / 9) + Math.sin(at / 2.3) / 3));
  return {
    version: now,
    is_whole: true,
    time_ms: now,
    served_by: NODES[0],
    visitor: { identity: null, is_admin: false, may_inspect: false },
    nodes: NODES.map((node, at) => ({
      node,
      condition: at === 1 ? "degraded" : "fine",
      problems: at === 1 ? [`${text}its certificate expires in 12 days: make another with \`zraft cert node\``] : [],
      answered_ms: null,
      version: "0.1.0",
      engine: "wasmtime 48.0.12",
      certificate_expires_ms: now + (at === 1 ? 12 : 300) * 86_400_000,
      peers: count,
      leaders: Math.ceil(count / 3),
      requests: times.map((_, sample) => wave(300 + 90 * at, sample + 7 * at)),
      fsync_p99_ms: 1.7 + at,
      zone: `${text}rack-${at}`,
      memory_used_bytes: (900 + 70 * at) << 20,
      memory_limit_bytes: 2 ** 32,
      disk_free_bytes: 2 ** 36,
    })),
    load: {
      at_ms: times,
      writes: times.map((_, at) => wave(420, at)),
      queries: times.map((_, at) => wave(760, at + 5)),
      write_p50_ms: times.map((_, at) => wave(2, at) / 2 + 1),
      write_p99_ms: times.map((_, at) => wave(6, at) + 2),
      query_p50_ms: times.map((_, at) => (at < 30 ? null : 0.6)),
      query_p99_ms: times.map((_, at) => (at < 30 ? null : wave(2, at))),
    },
    clusters,
    events: [
      {
        at_ms: now - 4_000,
        nodes: [NODES[0]],
        severity: "error",
        cluster: "kv-7",
        text: `${text}the peer has stopped: its component is missing`,
      },
      {
        at_ms: now - 9_000,
        nodes: [NODES[1]],
        severity: "warning",
        cluster: null,
        text: `${text}the certificate expires in 12 days`,
      },
      {
        at_ms: now - 61_000,
        nodes: [NODES[2]],
        severity: "info",
        cluster: "kv-3",
        text: `${text}it leads since term 4`,
      },
    ],
  };
}

function cluster(number, text, now) {
  const name = `${text}kv-${number}`;
  const condition = { 7: "down", 11: "degraded", 13: "changing" }[number] ?? "fine";
  const problems = {
    7: "it has no leader: an election is due",
    11: `${name}@${NODES[2]} does not answer`,
    13: `${name}@${NODES[2]} is being sent a snapshot`,
  };
  const role = (at) => {
    if (number === 7) return ["candidate", "follower", "silent"][at];
    if (number === 11 && at === 2) return "silent";
    return at === number % 3 ? "leader" : "follower";
  };
  return {
    id: number.toString(16).padStart(32, "0"),
    name,
    condition,
    problems: problems[number] ? [`${text}${problems[number]}`] : [],
    term: 3,
    committed: 1000 * number,
    log_entries: 400,
    sessions: 2,
    is_idle: number % 4 === 0 && condition === "fine",
    backend: "ab".repeat(32),
    feature_level: 3,
    service: { state_bytes: 3 << 20, quota_bytes: 1 << 30, timers: 12, failing_timers: 0 },
    snapshot: { index: 900 * number, bytes: 123_456, time_ms: now - 3_600_000 },
    peers: NODES.map((node, at) => ({
      peer: `${name}@${node}`,
      role: role(at),
      ...(number === 13 && at === 2
        ? { behind: 41_250, snapshot: { done_bytes: 3_000_000, total_bytes: 9_000_000 } }
        : {}),
    })),
  };
}
