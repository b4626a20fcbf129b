//! One peer of the model: the real core with its disk, and the inputs that it can receive.

use bytes::Bytes;
use zraft::raft::{AppendReply, ConfigValues, Configuration, Envelope, MemStorage, Message, RoleName, Write};
use zraft::types::Incarnation;

use crate::peer::{Job, Peer};

/// The election timeout. It is large so that the shortest possible random timeout is rare. Ticks are cheap.
pub const ELECTION_TICKS: u32 = 1000;
/// The seed for the random timeouts after every start. Their values do not matter as long as none is the shortest
/// possible, because a follower needs a period in which it neither trusts its leader nor campaigns.
const SEED: u64 = 1;
/// The number of ticks during which a pre-candidate resends its requests, as in `src/raft/candidate.rs`.
const PRE_VOTE_REPEATS: u32 = 5;

/// An event at a peer. `M` is a message or its ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Input<M> {
    /// A message arrives.
    Deliver(M),
    /// A message arrives after the peer has not heard from its leader for an election timeout.
    DeliverLate(M),
    /// The oldest write becomes durable.
    Persist,
    /// The oldest write becomes durable after an election timeout, while others are still pending.
    PersistLate,
    /// Time passes until the peer campaigns, or steps down if it leads.
    Timeout,
    /// Time passes until a leader's next heartbeat.
    Heartbeat,
    /// A client proposes the command with this number.
    Propose(u8),
    /// An operator requests the membership change.
    Change,
    /// The process crashes and restarts. Writes that are not durable are lost.
    Crash,
}

/// A violation that can be detected on a single peer, regardless of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    Panicked,
    SentBeforeDurable,
    AppliedBeforeDurable,
    LeaderRewrote,
    RefusedCorrectPeer,
    CommittedWithoutQuorum,
}

/// The result of an input.
pub struct Step {
    pub peer: Peer,
    pub sent: Vec<Envelope>,
    pub fault: Option<Fault>,
}

fn values() -> ConfigValues {
    ConfigValues { election_ticks: ELECTION_TICKS, heartbeat_ticks: 1, ..ConfigValues::default() }
}

/// Starts a peer on a new disk, either as an initial member of `cluster` or as a joining peer with no configuration.
pub fn start(id: Incarnation, cluster: Option<Configuration>) -> Peer {
    let mut disk = MemStorage::default();
    if let Some(configuration) = cluster {
        disk.write(&Write::bootstrap(configuration, 0)).expect("the first write fits");
    }
    let mut peer = Peer::start(id, &values(), disk, SEED);
    settle(&mut peer);
    peer
}

/// Applies an input to a peer. Returns `None` if the input is impossible in this state.
pub fn step(before: &Peer, input: Input<Envelope>, new: &Configuration) -> Option<Step> {
    let mut peer = before.clone();
    let is_timeout = matches!(input, Input::Timeout);
    match input {
        Input::Deliver(envelope) => peer.raft.step(envelope, 0),
        Input::DeliverLate(envelope) => {
            wait(&mut peer);
            peer.raft.step(envelope, 0);
        }
        Input::Persist => {
            peer.persist_one();
        }
        Input::PersistLate => {
            wait(&mut peer);
            peer.persist_one();
        }
        Input::Timeout => time_out(&mut peer)?,
        Input::Heartbeat => peer.raft.tick(0),
        Input::Propose(number) => {
            peer.raft.propose(vec![Bytes::from(vec![number])], 0).ok()?;
        }
        Input::Change => {
            peer.raft.propose_membership(new.voters.clone(), 0).ok()?;
        }
        Input::Crash => peer.restart(&values(), SEED),
    }
    let mut fault = settle(&mut peer);
    // A leader that gets no replies sends heartbeats until it steps down. The model drops them.
    let mut sent = std::mem::take(&mut peer.outbox);
    if is_timeout {
        sent.retain(|envelope| !matches!(envelope.message, Message::Heartbeat { .. }));
    }
    fault = fault
        .or_else(|| sent.iter().any(|envelope| is_sent_early(&peer, envelope)).then_some(Fault::SentBeforeDurable));
    fault = fault.or_else(|| has_rewritten(before, &peer).then_some(Fault::LeaderRewrote));
    fault = fault.or_else(|| (peer.raft.status().refused > 0).then_some(Fault::RefusedCorrectPeer));
    Some(Step { peer, sent, fault })
}

/// Advances time by one election timeout, during which the peer receives nothing and does not yet campaign.
fn wait(peer: &mut Peer) {
    skip_repeats(peer);
    (0..ELECTION_TICKS).for_each(|_| peer.raft.tick(0));
    assert!(!peer.raft.has_ready(), "a random timeout is the shortest possible: choose another seed");
}

/// Skips the period in which a pre-candidate resends its requests, since the network already has them.
fn skip_repeats(peer: &mut Peer) {
    if peer.raft.status().role == RoleName::PreCandidate {
        (0..PRE_VOTE_REPEATS).for_each(|_| peer.raft.tick(0));
        peer.pump();
        peer.outbox.clear();
    }
}

fn time_out(peer: &mut Peer) -> Option<()> {
    skip_repeats(peer);
    let led = peer.raft.is_leader();
    for _ in 0..=2 * ELECTION_TICKS {
        peer.raft.tick(0);
        if peer.raft.is_leader() != led || (!led && peer.raft.has_ready()) {
            return Some(());
        }
    }
    None
}

/// Collects all outputs of the core, answers its log reads, and applies its committed entries.
fn settle(peer: &mut Peer) -> Option<Fault> {
    let mut fault = None;
    loop {
        peer.pump();
        let early = peer.jobs.iter().any(|job| {
            matches!(job, Job::Apply(entries) if entries.iter().any(|entry| {
                peer.disk.state().term_at(entry.index) != Some(entry.term) || entry.index > peer.raft.status().commit
            }))
        });
        fault = fault.or_else(|| early.then_some(Fault::AppliedBeforeDurable));
        if !peer.read_one() && peer.work_one().is_none() {
            peer.statuses.clear();
            return fault;
        }
    }
}

/// Returns whether a message promises something that its sender would forget in a crash.
fn is_sent_early(peer: &Peer, envelope: &Envelope) -> bool {
    let durable = peer.disk.state();
    let vote = match envelope.message {
        Message::VoteReply { granted: true } => envelope.to,
        Message::Vote { .. } => envelope.from,
        Message::AppendReply(AppendReply::Accepted { matched }) => {
            let entry = peer.written.state().term_at(matched);
            return durable.hard_state.term < envelope.term || durable.term_at(matched) != entry;
        }
        _ => return false,
    };
    (durable.hard_state.term, durable.hard_state.vote) != (envelope.term, Some(vote))
}

/// Returns whether a leader has overwritten or deleted entries (Leader Append-Only, thesis section 3.3).
fn has_rewritten(before: &Peer, after: &Peer) -> bool {
    let leads_on = before.raft.is_leader() && after.raft.is_leader() && before.raft.term() == after.raft.term();
    let mut pairs = before.written.entries().zip(after.written.entries());
    leads_on && (after.raft.status().last < before.raft.status().last || pairs.any(|(old, new)| old != new))
}
