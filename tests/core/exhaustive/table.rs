//! Interns peer states, messages and entries, and identifies each by a small number. The effect of an input depends
//! only on the peer's own state, so the core runs once per state and input, no matter how many cluster states contain
//! them.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use zraft::raft::{AppendReply, Configuration, Entry, Envelope, Message, Payload, RoleName};
use zraft::types::{Digest, Incarnation};

use crate::exhaustive::identity;
use crate::exhaustive::local::{self, Fault, Input};
use crate::peer::Peer;

/// A peer state, identified by its index in [`Table::peers`].
pub type PeerState = u32;
/// A message, identified by its index in [`Table::messages`].
pub type MessageName = u16;
/// An entry, identified by its index in [`Table::entries`].
pub type EntryName = u16;
/// A set of peers: bit `i` stands for the peer with index `i`.
pub type PeerSet = u8;

/// Returns the array index of a peer.
pub fn place(id: Incarnation) -> usize {
    usize::try_from(id.0 - 1).expect("a small number")
}

fn set<'a>(ids: impl Iterator<Item = &'a Incarnation>) -> PeerSet {
    ids.fold(0, |set, id| set | 1 << place(*id))
}

/// A peer state, with the derived values that the checker needs.
pub struct Facts {
    pub peer: Peer,
    pub term: u64,
    pub is_leader: bool,
    /// Whether it is a pre-candidate.
    pub is_pre_candidate: bool,
    /// Whether it is a follower that refuses votes because it has recently heard from its leader.
    pub trusts_leader: bool,
    pub is_within_timeout: bool,
    pub commit: usize,
    /// The log from index 1 on, including entries that are not durable.
    pub log: Vec<EntryName>,
    pub durable: Vec<EntryName>,
    pub voters: PeerSet,
    pub outgoing: PeerSet,
    /// The number of configurations in the log that the peer does not know to be committed.
    pub pending_configurations: usize,
    /// Whether a pending write truncates the log.
    pub overwrites: bool,
}

/// How the model treats a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Is delivered and answered immediately, while its sender is still a pre-candidate.
    PreVote,
    /// Is delivered immediately.
    PreVoteReply,
    /// A vote request from a candidate that no leader has appointed.
    Vote,
    /// Any other request.
    Request,
    /// Any other reply. It is dropped as soon as it would have no effect.
    Answer,
}

/// A message, with the derived values that the checker needs.
pub struct KnownMessage {
    pub envelope: Envelope,
    pub from: usize,
    pub to: usize,
    pub kind: Kind,
    /// Whether it rejects an append.
    pub is_rejection: bool,
}

/// The effect of an input on a peer.
pub struct Outcome {
    pub next: PeerState,
    pub sent: Vec<MessageName>,
    pub fault: Option<Fault>,
}

/// An input and its effect, if it has one.
type Computed = (Input<MessageName>, Option<Arc<Outcome>>);

#[derive(Default)]
pub struct Table {
    pub peers: Vec<Arc<Facts>>,
    pub messages: Vec<Arc<KnownMessage>>,
    pub entries: Vec<Entry>,
    peer_names: HashMap<Digest, PeerState>,
    message_names: HashMap<Vec<u8>, MessageName>,
    /// The effects computed so far, for each peer state.
    outcomes: Vec<Vec<Computed>>,
    /// The number of peer states in which a crash has lost a write.
    pub lossy_crashes: usize,
}

impl Table {
    /// Returns the effect of an input on a peer, or `None` if it has no effect.
    pub fn outcome(
        &mut self,
        state: PeerState,
        input: Input<MessageName>,
        new: &Configuration,
    ) -> Option<Arc<Outcome>> {
        if let Some((_, known)) = self.outcomes[state as usize].iter().find(|(known, _)| *known == input) {
            return known.clone();
        }
        let outcome = self.compute(state, input, new).map(Arc::new);
        self.outcomes[state as usize].push((input, outcome.clone()));
        outcome
    }

    fn compute(&mut self, state: PeerState, input: Input<MessageName>, new: &Configuration) -> Option<Outcome> {
        let before = Arc::clone(&self.peers[state as usize]);
        let input = self.with_message(input);
        let is_crash = input == Input::Crash;
        let Ok(step) = catch_unwind(AssertUnwindSafe(|| local::step(&before.peer, input, new))) else {
            return Some(Outcome { next: state, sent: Vec::new(), fault: Some(Fault::Panicked) });
        };
        let step = step?;
        self.lossy_crashes += usize::from(is_crash && !before.peer.writes.is_empty());
        let mut sent: Vec<_> = step.sent.into_iter().map(|envelope| self.message(envelope)).collect();
        sent.sort_unstable();
        sent.dedup();
        let next = self.peer(step.peer);
        let has_no_effect = next == state && sent.is_empty() && step.fault.is_none();
        (!has_no_effect).then_some(Outcome { next, sent, fault: step.fault })
    }

    fn with_message(&self, input: Input<MessageName>) -> Input<Envelope> {
        let envelope = |name: MessageName| self.messages[usize::from(name)].envelope.clone();
        match input {
            Input::Deliver(name) => Input::Deliver(envelope(name)),
            Input::DeliverLate(name) => Input::DeliverLate(envelope(name)),
            Input::Persist => Input::Persist,
            Input::PersistLate => Input::PersistLate,
            Input::Timeout => Input::Timeout,
            Input::Heartbeat => Input::Heartbeat,
            Input::Propose(number) => Input::Propose(number),
            Input::Change => Input::Change,
            Input::Crash => Input::Crash,
        }
    }

    /// Interns a peer's state and returns its ID.
    pub fn peer(&mut self, peer: Peer) -> PeerState {
        let (identity, is_within_timeout) = identity::of(&peer);
        if let Some(known) = self.peer_names.get(&identity) {
            return *known;
        }
        let name = PeerState::try_from(self.peers.len()).expect("the states of a peer fit the type of their names");
        let facts = self.facts(peer, is_within_timeout);
        self.peers.push(Arc::new(facts));
        self.outcomes.push(Vec::new());
        self.peer_names.insert(identity, name);
        name
    }

    fn facts(&mut self, peer: Peer, is_within_timeout: bool) -> Facts {
        let status = peer.raft.status();
        let configuration = peer.raft.configuration().clone();
        let configurations = &peer.written.state().configurations;
        Facts {
            term: status.term.0,
            is_pre_candidate: status.role == RoleName::PreCandidate,
            is_leader: peer.raft.is_leader(),
            trusts_leader: is_within_timeout && !peer.raft.is_leader() && peer.raft.leader().is_some(),
            is_within_timeout,
            commit: usize::try_from(status.commit.0).expect("a short log"),
            log: peer.written.entries().map(|entry| self.entry(entry)).collect(),
            durable: peer.disk.entries().map(|entry| self.entry(entry)).collect(),
            voters: set(configuration.voters.keys()),
            outgoing: set(configuration.outgoing.keys()),
            pending_configurations: configurations.iter().filter(|(index, _)| *index > status.commit).count(),
            overwrites: peer.writes.iter().any(|write| write.truncate_from.is_some()),
            peer,
        }
    }

    fn entry(&mut self, entry: &Entry) -> EntryName {
        let known = self.entries.iter().position(|known| known == entry).unwrap_or_else(|| {
            self.entries.push(entry.clone());
            self.entries.len() - 1
        });
        EntryName::try_from(known).expect("entries fit the type of their names")
    }

    fn message(&mut self, envelope: Envelope) -> MessageName {
        let text = format!("{envelope:?}").into_bytes();
        if let Some(known) = self.message_names.get(&text) {
            return *known;
        }
        let name = MessageName::try_from(self.messages.len()).expect("messages fit the type of their names");
        self.messages.push(Arc::new(known_message(envelope)));
        self.message_names.insert(text, name);
        name
    }

    /// Returns the configuration in an entry, if it is a settled one.
    pub fn settles(&self, entry: EntryName) -> Option<&Configuration> {
        match &self.entries[usize::from(entry)].payload {
            Payload::Membership(configuration) if configuration.is_settled() => Some(configuration),
            _ => None,
        }
    }

    pub fn term_of(&self, entry: EntryName) -> u64 {
        self.entries[usize::from(entry)].term.0
    }
}

fn known_message(envelope: Envelope) -> KnownMessage {
    let kind = match &envelope.message {
        Message::PreVote { .. } => Kind::PreVote,
        Message::PreVoteReply { .. } => Kind::PreVoteReply,
        Message::Vote { appointed: false, .. } => Kind::Vote,
        Message::VoteReply { .. } | Message::HeartbeatReply { .. } | Message::AppendReply(_) => Kind::Answer,
        Message::ReadIndexReply { .. } => Kind::Answer,
        Message::QuiesceReply { .. } => Kind::Answer,
        Message::Vote { .. } | Message::Append { .. } | Message::Heartbeat { .. } => Kind::Request,
        Message::Quiesce { .. } => Kind::Request,
        Message::TimeoutNow | Message::ReadIndex { .. } | Message::Snapshot { .. } => Kind::Request,
    };
    let is_rejection = matches!(envelope.message, Message::AppendReply(AppendReply::Rejected { .. }));
    KnownMessage { is_rejection, from: place(envelope.from), to: place(envelope.to), kind, envelope }
}
