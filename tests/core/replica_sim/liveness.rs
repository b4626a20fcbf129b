//! Liveness checks that must pass once the faults have ended.

use zraft::types::Incarnation;

use super::node::Node;
use super::{HEALED_STEPS, SETTLED_STEPS, STEP_MS, Sim};

/// The number of steps for which a session can be held after its commands have crashed the component.
const HELD_STEPS: u64 = 3_000;

/// The number of answered requests outside sessions.
#[derive(Debug, PartialEq, Eq)]
pub struct Answered {
    pub writes: u64,
    reads: u64,
}

impl Sim {
    /// Without faults, every client must get its answer, all replicas must agree, and the cluster must serve new
    /// requests.
    pub(super) fn check_liveness(&mut self) {
        self.heal();
        self.step_until(HELD_STEPS, |sim| sim.nodes.values().all(|node| node.replica.waiting_writes() == 0));
        (0..HEALED_STEPS).for_each(|_| self.step(false));
        assert!(self.waiting.is_empty(), "never answered: {:?}", self.waiting.keys());
        self.settled_leader();
        self.end_administration();
        self.check_memories();
        let leader = self.settled_leader();
        let configuration = self.nodes[&leader].replica.raft().configuration();
        let members: Vec<_> = configuration.members().into_iter().collect();
        self.check_new_requests(leader, &members);
        self.check_all_is_sent();
        self.check_deadlines_are_met();
        self.step_until(SETTLED_STEPS, Self::is_archive_complete);
        assert!(self.is_archive_complete(), "the archive stays behind; {}", self.describe_nodes());
        // A pause is counted in ticks, and not every step has one.
        let pause_steps = 2 * self.nodes.values().map(Node::snapshot_pause_ms).max().unwrap_or(0) / STEP_MS;
        // Sessions can still expire and time can still advance, both of which add entries.
        self.step_until(HEALED_STEPS + pause_steps, |sim| members.iter().all(|node| sim.is_settled(&sim.nodes[node])));
        for (number, _) in std::mem::take(&mut self.unanswered) {
            self.oracle.unknown(number);
        }
        self.check_consumers(&members);
        let members = || members.iter().map(|node| &self.nodes[node]);
        self.oracle.check_end(members(), &self.promises);
        for node in members() {
            assert!(self.is_settled(node), "a snapshot is overdue: {:?}", node.replica.raft().status());
        }
    }

    /// Writes at the leader and reads at each member.
    fn check_new_requests(&mut self, mut leader: Incarnation, members: &[Incarnation]) {
        let before = self.answered();
        // This many writes trigger a new snapshot on every node, even where the last one failed.
        let writes = 2 * self.plan.genesis.settings.max_log_count;
        for _ in 0..writes {
            leader = self.write_patiently(leader);
        }
        (0..50).for_each(|_| self.step(false));
        // A restarted replica might have many entries to reapply.
        let is_current =
            |sim: &Self, node: &Node| node.applied() == sim.oracle.last() && node.replica.stale_by().is_none();
        self.step_until(SETTLED_STEPS, |sim| members.iter().all(|node| is_current(sim, &sim.nodes[node])));
        let mut expected = Answered { writes: before.writes + writes, reads: before.reads + members.len() as u64 };
        let redirects = |sim: &Self| sim.counts.get("read: redirected by a stale peer").copied();
        let redirects_before = redirects(self);
        self.read_at_each(members, &expected);
        if redirects(self) != redirects_before {
            // A follower sends its reader to the leader after an election timeout, which is short here. A read's six
            // messages rarely take that long. But a service's query can also wait for an entry with the current time.
            let readers = if self.plan.runs_service { &[leader][..] } else { members };
            expected.reads = self.answered().reads + readers.len() as u64;
            self.read_at_each(readers, &expected);
        }
        // A client that has waited for such a rebuild can be resuming its session.
        self.step_until(HEALED_STEPS, |sim| sim.sessions.iter().all(|client| client.is_settled()));
        self.check_sessions();
        assert_eq!(
            self.answered(),
            expected,
            "a healed cluster serves requests at {leader}; {}",
            self.describe_nodes()
        );
    }

    fn read_at_each(&mut self, members: &[Incarnation], expected: &Answered) {
        members.iter().for_each(|node| self.ask_read(0, *node));
        (0..100).for_each(|_| self.step(false));
        // A machine that a query has crashed is rebuilt, possibly from an old snapshot.
        self.step_until(HEALED_STEPS, |sim| sim.answered() == *expected);
    }

    /// Writes at the leader, and returns the leader after that. A write is repeated for only two reasons: the clients with
    /// sessions have filled the log, or the leader has handed over. An entry that crashes only some machines makes it do
    /// so, and so does a divergence that is found late.
    pub(super) fn write_patiently(&mut self, mut leader: Incarnation) -> Incarnation {
        let overloads = |sim: &Self| sim.counts.get("write: overloaded").copied();
        let answered = self.answered().writes;
        for _ in 0..HEALED_STEPS {
            let overloads_before = overloads(self);
            self.ask_write(0, leader);
            let mut hands_over = false;
            for _ in 0..HEALED_STEPS {
                self.step(false);
                let replica = &self.nodes[&leader].replica;
                hands_over |= replica.raft().transferring_to().is_some() || replica.quarantine().is_some();
                if self.waiting.is_empty() {
                    break;
                }
            }

            if hands_over {
                leader = self.settled_leader();
            }
            if self.answered().writes > answered || !hands_over && overloads(self) == overloads_before {
                break;
            }
        }
        leader
    }

    /// Runs fault-free steps until the condition holds, up to `most` steps.
    pub(super) fn step_until(&mut self, most: u64, is_met: impl Fn(&Self) -> bool) {
        for _ in 0..most {
            if is_met(self) {
                return;
            }
            self.step(false);
        }
    }

    pub(super) fn answered(&self) -> Answered {
        let count = |what| self.counts.get(what).copied().unwrap_or_default();
        let writes = ["write: answered", "write: refused", "write: skipped by a verdict", "write: denied"].map(count);
        Answered { writes: writes.iter().sum(), reads: count("read: answered") }
    }

    /// Returns whether a node has applied all entries and taken all snapshots that are due.
    fn is_settled(&self, node: &Node) -> bool {
        let snapshot = node.replica.raft().status().snapshot.index;
        let have_all = [node.applied(), node.replica.machine().0] == [self.oracle.last(); 2];
        have_all && !node.is_snapshot_overdue(self.oracle.log_bytes_behind(snapshot))
    }
}
