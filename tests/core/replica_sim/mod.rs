//! Simulates random clusters of complete replicas (Raft, pending requests, sessions and machine) under random faults,
//! with clients that write, read and use sessions, and with consumers and endpoints ([`outside`]). Every answer is
//! checked immediately against the cluster's history ([`Oracle`]), and some runs are also checked for linearizability.
//! A seed determines the whole run. To run any range of seeds:
//!
//! ```text
//! REPLICA_SIM_FROM=0 REPLICA_SIM_SEEDS=20000 REPLICA_SIM_STEPS=10000 \
//!     cargo test --release --no-default-features --test core replica_sim -- --nocapture
//! ```
//!
//! Three in eight seeds run a service, and the others a backend. Besides the answers to clients, these are checked:
//!
//! | subject | what must hold |
//! |---|---|
//! | settings and the seed | Every replica has those of its last entry, also after a restart or a snapshot transfer. |
//! | descriptions and claims | The rule of a function decides each call, and the service sees the claims of its caller. |
//! | indexes | Each equals its table after every entry. A preparation continues under a new leader, while calls and imports write. |
//! | imports, IDs, timer changes and named migrations | The state equals a model after every entry. |
//! | streams and pushes | Each page has exactly the events between its cursors, a cursor expires only for a reason, and a push leaves no gap. |
//! | requests and webhooks | Only committed calls send, each request has one key, and each handler commits once. |
//! | engines | From level 9, each process has its own price of [`fuel`], up to four times the cheapest. No outcome changes, and no replica blames its engine. |
//! | [`verdicts`] | An entry runs if it fits on every engine, and is skipped if it fits on none. A later leader skips it only if a retry can fail. |
//! | timers | An entry runs as many as it says. After a skipped one the leader runs fewer, until the culprit fails alone. |
//! | batches and images | Each replica and each replay has other batches, and starts from an image or a snapshot. All reach the same states. |
//! | [`memories`] | From level 10, replicas agree on what a backend's own snapshots omit. A flipped bit is healed, or reported. |
//! | health | A leader whose disk is slow or hangs hands over, and its successor serves meanwhile. |
//! | the archive | No replica discards an entry that the archive needs, followers release the others, and uploads match the history. |
//!
//! The simulation stands in for the node's archiver and its target, and its logs stay below the size at which a replica
//! stops holding them.
//!
//! The run prints a count of each event. A whole run fails if an event in [`MUST_OCCUR`] was too rare.

mod administration;
mod archive;
mod backend;
mod clients;
mod divergence;
mod faults;
mod files;
mod fuel;
mod health;
mod history;
mod idle;
mod images;
mod liveness;
mod membership;
mod memories;
mod network;
mod node;
mod oracle;
mod outside;
mod promises;
mod quiescence;
mod required_events;
mod rollbacks;
mod seats;
mod session_events;
mod sessions;
mod streams;
mod turns;
mod upgrades;
mod verdicts;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft::machine::Genesis;
use zraft::raft::{Config, ConfigValues, MemStorage, Write};
use zraft::replica::{Now, Replica, SessionStreamId, Ticket};
use zraft::settings::Settings;
use zraft::types::{ClusterId, Digest, Incarnation, Index, LogPosition};

use crate::peer::configuration;
use crate::sample::{Seeds, number};
use administration::Administrator;
use archive::Archive;
use clients::{ClientRequest, PendingRequest};
use files::File;
use health::BadDisk;
use history::{History, OperationId};
use memories::Memories;
use network::InFlight;
use node::{Node, Plan};
use oracle::Oracle;
use outside::Outside;
use promises::SessionPromises;
use quiescence::Quiet;
use required_events::MUST_OCCUR;
use rollbacks::Rollbacks;
use sessions::SessionClient;
use streams::Stream;

const SEEDS: Seeds = Seeds { name: "REPLICA_SIM", sample: 4, whole: 300 };
const STEPS: u64 = 2000;
/// A run of this many seeds must include every event in [`MUST_OCCUR`] at least once per [`SEEDS_PER_EVENT`]. Some events come
/// in bursts, so a shorter run only needs one of each.
const LONG_RUN_SEEDS: u64 = 1000;
const SEEDS_PER_EVENT: u64 = 50;
/// One in this many seeds runs a service.
const SERVICE_EVERY: u64 = 4;
/// One in this many seeds is checked for linearizability.
const CHECKED_EVERY: u64 = 4;
/// The number of seeds between progress reports.
const REPORT_EVERY: u64 = 1000;
/// The number of steps within which a healed cluster must serve requests and answer every client.
const HEALED_STEPS: u64 = 400;
/// The number of steps within which a healed cluster must complete its membership change and apply all committed
/// entries. A replica that is far behind catches up by only a few entries per step.
const SETTLED_STEPS: u64 = 12_000;
const STEP_MS: u64 = 10;
const MAX_SKEW_MS: u64 = 2000;
const CLIENTS: usize = 5;
const SESSION_CLIENTS: usize = 4;
/// Maximum time by which an answer to a write may miss its deadline, since not every step has a tick.
const ANSWER_SLACK_MS: u64 = 60 * STEP_MS;

struct Sim {
    rng: ChaCha8Rng,
    plan: Plan,
    nodes: BTreeMap<Incarnation, Node>,
    down: BTreeSet<Incarnation>,
    stalled_disks: BTreeMap<Incarnation, u64>,
    bad_disks: BTreeMap<Incarnation, BadDisk>,
    full_memories: BTreeMap<Incarnation, u64>,
    slow_machines: BTreeMap<Incarnation, u64>,
    /// Whether an entry has changed so many keys that replicas might forget which keys earlier entries changed.
    has_mass_change: bool,
    /// For each node, the step until which the checkpoints of a service fail.
    full_disks: BTreeMap<Incarnation, u64>,
    paused: BTreeMap<Incarnation, u64>,
    /// The latest step in which each node was paused.
    paused_at: BTreeMap<Incarnation, u64>,
    blocked: BTreeSet<(Incarnation, Incarnation)>,
    network: Vec<InFlight>,
    now: u64,
    loss: f64,
    /// Scales the probability of faults.
    fault_rate: f64,
    /// The probability that a client without a session sends requests in a step.
    request_rate: f64,
    /// The probability that a node handles a message or frame immediately instead of in its next turn.
    settle_probability: f64,
    /// The node to which each client sends its requests.
    targets: [Incarnation; CLIENTS],
    waiting: BTreeMap<Ticket, PendingRequest>,
    tickets: u64,
    /// Unanswered writes that have a request ID, with their operations in the history.
    unanswered: Vec<(u64, Option<OperationId>)>,
    sessions: Vec<SessionClient>,
    streams: BTreeMap<SessionStreamId, Stream>,
    last_stream_id: u64,
    oracle: Oracle,
    promises: SessionPromises,
    history: History,
    counts: BTreeMap<&'static str, u64>,
    last_process_id: u64,
    is_healed: bool,
    /// The diverged node, and the message loss rate to restore once it has recovered.
    diverged: Option<(Incarnation, f64)>,
    recovering_until: u64,
    quiet: Quiet,
    in_quarantine: BTreeSet<Incarnation>,
    /// The latest entry that is known to have set the access list.
    access_set_at: Index,
    /// The latest version of the backend.
    version: u64,
    /// The components that some replica has tried to upgrade to, successfully or not.
    tried: BTreeSet<Digest>,
    memories: Memories,
    rollbacks: Rollbacks,
    administrator: Administrator,
    archive: Archive,
    outside: Outside,
}

impl Sim {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let count = if rng.random() { 3 } else { 5 };
        let runs_service = seed % SERVICE_EVERY == SERVICE_EVERY - 1 || is_administered(seed);
        let plan = Plan { runs_service, ..plan(&mut rng) };
        Self::with(seed, rng, count, plan)
    }

    fn with(seed: u64, mut rng: ChaCha8Rng, count: u64, plan: Plan) -> Self {
        let mut sim = Self {
            loss: if rng.random() { 0.0 } else { rng.random_range(0.0..0.2) },
            settle_probability: 0.3,
            request_rate: if is_administered(seed) { 0.02 } else { 0.15 },
            fault_rate: if rng.random() { 1.0 } else { 0.15 },
            oracle: Oracle::new(&plan),
            promises: SessionPromises::new(plan.genesis.settings),
            history: History::default(),
            rng,
            plan,
            nodes: BTreeMap::new(),
            down: BTreeSet::new(),
            stalled_disks: BTreeMap::new(),
            bad_disks: BTreeMap::new(),
            full_memories: BTreeMap::new(),
            slow_machines: BTreeMap::new(),
            has_mass_change: false,
            full_disks: BTreeMap::new(),
            paused: BTreeMap::new(),
            paused_at: BTreeMap::new(),
            blocked: BTreeSet::new(),
            network: Vec::new(),
            now: 0,
            targets: [Incarnation(1); CLIENTS],
            waiting: BTreeMap::new(),
            tickets: 0,
            unanswered: Vec::new(),
            sessions: Vec::new(),
            streams: BTreeMap::new(),
            last_stream_id: 0,
            counts: BTreeMap::new(),
            // Every eighth process of a service runs an old version. Some clusters begin with one.
            last_process_id: (seed << 20) + if seed % 32 == 3 { 7 } else { 0 },
            is_healed: false,
            diverged: None,
            recovering_until: 0,
            quiet: Quiet::default(),
            in_quarantine: BTreeSet::new(),
            access_set_at: Index::ZERO,
            version: 0,
            tried: BTreeSet::new(),
            memories: Memories::default(),
            rollbacks: Rollbacks::new(seed),
            administrator: Administrator::default(),
            archive: Archive::default(),
            outside: Outside::new(seed),
        };
        for id in (1..=count).map(Incarnation) {
            let mut disk = MemStorage::default();
            disk.write(&Write::bootstrap(configuration(count), 0)).expect("the first write fits");
            let components = BTreeSet::from([sim.plan.genesis.component]);
            sim.start(id, disk, BTreeMap::new(), components);
        }
        // A cluster with sessions never quiesces, so some runs have none.
        if sim.plan.config.values().quiesce_ticks == 0 || sim.rng.random_bool(0.3) {
            sim.sessions = (0..SESSION_CLIENTS).map(|client| sim.new_session_client(client)).collect();
        }
        sim
    }

    fn start(
        &mut self,
        id: Incarnation,
        disk: MemStorage,
        files: BTreeMap<LogPosition, File>,
        components: BTreeSet<Digest>,
    ) {
        self.last_process_id += 1;
        let clock_offset_ms = self.rng.random_range(0..100_000);
        let node = Node::start(id, &self.plan, disk, files, components, (self.last_process_id, clock_offset_ms));
        self.nodes.insert(id, node);
        self.oracle.check_node(&self.nodes[&id], self.memories.may_differ());
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Returns the true time.
    fn now_ms(&self) -> u64 {
        self.now * STEP_MS
    }

    /// Returns a node's monotonic clock.
    fn clock_ms(&self, node: Incarnation) -> u64 {
        self.nodes[&node].clock_offset_ms + self.now_ms()
    }

    /// Returns both clocks of a node. Wall clocks differ between nodes and can jump.
    fn clocks(&mut self, node: Incarnation) -> Now {
        let wall_ms = self.earliest_wall_ms() + MAX_SKEW_MS - self.rng.random_range(0..MAX_SKEW_MS);
        Now { wall_ms, monotonic_ms: self.clock_ms(node) }
    }

    /// Returns a lower bound on all wall clocks.
    fn earliest_wall_ms(&self) -> u64 {
        3000 + self.now_ms()
    }

    fn step(&mut self, is_faulty: bool) {
        self.now += 1;
        if is_faulty {
            self.inject_faults();
            self.run_outside();
            if !self.are_clients_quiet() {
                (0..CLIENTS).for_each(|client| self.run_client(client));
            }
        } else if self.has_diverged_node() {
            self.restart_all();
        }
        (0..self.sessions.len()).for_each(|client| self.run_session_client(client));
        self.paused.retain(|_, until| *until > self.now);
        self.paused_at.extend(self.paused.keys().map(|id| (*id, self.now)));
        self.inform_rolled_back();
        self.replace_rolled_back();
        self.deliver();
        self.deliver_frames();
        let is_running = |id: &Incarnation| !self.down.contains(id) && !self.paused.contains_key(id);
        let running: Vec<_> = self.nodes.keys().copied().filter(is_running).collect();
        for id in running {
            self.run_node(id);
        }
        self.check_deadlines();
    }

    fn check_deadlines(&self) {
        for waiting in self.waiting.values() {
            let ClientRequest::Write { number, .. } = waiting.request else { continue };
            let paused_ms = self.nodes[&waiting.node].clock_offset_ms
                + self.paused_at.get(&waiting.node).copied().unwrap_or_default() * STEP_MS;
            let latest_ms = waiting.deadline_ms.max(paused_ms) + ANSWER_SLACK_MS;
            let node = waiting.node;
            assert!(latest_ms >= self.clock_ms(node), "write {number} at {node} was not answered by its deadline");
        }
    }

    fn replica(&mut self, node: Incarnation) -> &mut Replica {
        &mut self.nodes.get_mut(&node).expect("a node").replica
    }
}

/// Returns whether a seed is one of the further ones that run a service, for the administrator's sake: it has a
/// description before the faults begin, and its clients leave room in the log.
fn is_administered(seed: u64) -> bool {
    seed % (2 * SERVICE_EVERY) == 5
}

fn plan(rng: &mut ChaCha8Rng) -> Plan {
    let values = ConfigValues {
        election_ticks: 10,
        heartbeat_ticks: 2,
        quiesce_ticks: if rng.random() { rng.random_range(2..20) } else { 0 },
        // Peek at the next random number without consuming it, so that known seeds keep producing the same runs.
        is_quorum_first: rng.clone().random::<u32>() & 1 == 1,
        max_append_bytes: 150,
        max_inflight_messages: 4,
        max_inflight_bytes: 400,
        max_uncommitted_bytes: if rng.random() { 500 } else { 5000 },
        max_apply_bytes: 300,
        cached_log_bytes: 300,
        ..ConfigValues::default()
    };
    let settings = Settings {
        max_log_count: rng.random_range(5..30),
        min_log_percent: [0, 50, 200][rng.random_range(0..3)],
        kept_log_count: rng.random_range(0..6),
        max_sessions: if rng.random() { 3 } else { 1000 },
        max_unacknowledged: rng.random_range(2..8),
        budgets: fuel::BUDGETS,
        ..Settings::default()
    };
    let genesis = Genesis { cluster: ClusterId(7), component: backend::component(0), config: Bytes::new(), settings };
    Plan { config: Config::new(values).expect("a valid configuration"), genesis, runs_service: false }
}

fn run(seed: u64, steps: u64) -> Sim {
    let mut sim = Sim::new(seed);
    if is_administered(seed) {
        sim.describe_service();
    }
    (0..steps).for_each(|_| sim.step(true));
    sim.check_liveness();
    sim.check_majority_serves();
    sim.counts.extend(&sim.oracle.streams.counts);
    sim.counts.extend(&sim.oracle.verdicts.counts);
    if let Some(seats) = &sim.oracle.seats {
        sim.counts.extend(&seats.counts);
    }
    if seed.is_multiple_of(CHECKED_EVERY) {
        let checked = sim.history.check();
        *sim.counts.entry("operations checked for linearizability").or_default() += checked;
    }
    sim
}

#[test]
fn whole_replicas_keep_their_promises_to_clients() {
    let steps = number("REPLICA_SIM_STEPS", STEPS);
    let (start, mut counts, mut entries) = (Instant::now(), BTreeMap::<_, u64>::new(), 0);
    for (done, seed) in (1_u64..).zip(SEEDS.range()) {
        match catch_unwind(AssertUnwindSafe(|| run(seed, steps))) {
            Ok(sim) => {
                entries += sim.oracle.last().0;
                sim.counts.into_iter().for_each(|(what, count)| *counts.entry(what).or_default() += count);
            }
            Err(panic) => {
                eprintln!(
                    "failed with seed {seed}; to repeat it: REPLICA_SIM_FROM={seed} REPLICA_SIM_SEEDS=1 \
                     REPLICA_SIM_STEPS={steps} cargo test --no-default-features --test core replica_sim"
                );
                std::panic::resume_unwind(panic);
            }
        }
        if done == SEEDS.count() || done.is_multiple_of(REPORT_EVERY) {
            let rate = done as f64 / start.elapsed().as_secs_f64();
            println!("{done} seeds of {steps} steps, {rate:.1} a second; next: REPLICA_SIM_FROM={}", seed + 1);
        }
    }
    println!("{entries} entries applied; {counts:#?}");
    let least = if SEEDS.count() >= LONG_RUN_SEEDS { SEEDS.count() / SEEDS_PER_EVENT } else { 1 };
    SEEDS.check_coverage(MUST_OCCUR.iter().filter(|event| counts.get(*event).is_none_or(|count| *count < least)));
}

#[test]
fn the_same_seed_gives_the_same_run() {
    // The second seed includes file rollbacks.
    for seed in [7, 9] {
        let (one, other) = (run(seed, 300), run(seed, 300));
        assert_eq!(one.counts, other.counts);
        assert_eq!(one.oracle.last_chain(), other.oracle.last_chain());
    }
}
