//! Tests that thousands of idle sessions add no log entries and that none of them is lost.

use bytes::Bytes;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use zraft::machine::Genesis;
use zraft::raft::{Config, ConfigValues};
use zraft::settings::Settings;
use zraft::types::{ClusterId, Digest, Incarnation, Index};

use super::node::Plan;
use super::sessions::SessionClient;
use super::{HEALED_STEPS, STEP_MS, Sim};
use crate::sample::is_whole;

const OPENED_A_STEP: u64 = 100;
const TIMEOUT_MS: u64 = 10_000;
/// The number of session timeouts for which the sessions stay idle.
const TIMEOUTS: u64 = 3;

fn sessions() -> u64 {
    if is_whole() { 10_000 } else { 400 }
}

fn plan() -> Plan {
    let values = ConfigValues { election_ticks: 10, heartbeat_ticks: 2, ..ConfigValues::default() };
    let settings = Settings { max_sessions: sessions(), max_log_count: 2 * sessions(), ..Settings::default() };
    let genesis = Genesis { cluster: ClusterId(7), component: Digest::of(b"numbers"), config: Bytes::new(), settings };
    Plan { config: Config::new(values).expect("a valid configuration"), genesis, runs_service: false }
}

/// Returns a fault-free cluster in which many clients have opened sessions.
fn sim_with_sessions() -> Sim {
    let mut sim = Sim::with(0, ChaCha8Rng::seed_from_u64(0), 3, plan());
    sim.sessions.clear();
    sim.heal();
    // Make nodes batch the input of each step, because their disks complete only a few writes per step.
    sim.settle_probability = 0.0;
    (0..HEALED_STEPS).for_each(|_| sim.step(false));
    let leader = sim.settled_leader();
    for _ in 0..20 * sessions() / OPENED_A_STEP {
        for _ in 0..OPENED_A_STEP.min(sessions() - sim.sessions.len() as u64) {
            let number = sim.sessions.len();
            let client = SessionClient::new(format!("client {number}"), number as u128, TIMEOUT_MS, leader);
            sim.sessions.push(client);
        }
        // Clients that contacted another node were refused, so they try the leader next.
        for number in 0..sim.sessions.len() {
            if sim.sessions[number].stream.is_none() {
                sim.sessions[number].target = leader;
                sim.connect(number);
            }
        }
        sim.step(false);
        if sim.sessions.len() as u64 == sessions() && sim.sessions.iter().all(SessionClient::is_open) {
            return sim;
        }
    }
    panic!("some clients could not open a session: {:#?}", sim.counts);
}

impl Sim {
    /// Advances time while the sessions stay idle.
    fn idle(&mut self) {
        (0..TIMEOUTS * TIMEOUT_MS / STEP_MS).for_each(|_| self.step(false));
    }

    fn last_entries(&self) -> Vec<Index> {
        self.nodes.values().map(|node| node.replica.raft().status().last.index).collect()
    }
}

#[test]
fn thousands_of_idle_sessions_cost_no_entries_and_outlive_their_leader() {
    let mut sim = sim_with_sessions();
    let ids: Vec<_> = sim.sessions.iter().map(|client| client.session).collect();
    let count = |sim: &Sim, what| sim.counts.get(what).copied().unwrap_or_default();
    let before = sim.last_entries();
    sim.idle();
    assert_eq!(sim.last_entries(), before, "pings cost no entries");
    assert!(count(&sim, "ping: answered") >= TIMEOUTS * sessions(), "every client sends pings");

    let leader: Incarnation = sim.settled_leader();
    sim.crash(leader);
    sim.idle();
    sim.restart_all();
    sim.idle();
    let last = sim.last_entries();
    assert_eq!(last, vec![before[0].next(); last.len()], "the only new entry is the first one of the new leader");
    assert_eq!(sim.sessions.iter().map(|client| client.session).collect::<Vec<_>>(), ids, "no session is lost");
    assert!(sim.sessions.iter().all(SessionClient::is_open), "all sessions continue at the new leader");
    sim.check_sessions();
}
