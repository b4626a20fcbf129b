//! The state that a replica keeps for `deadlines`, `present`, `feature_levels` and `upgrades`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::feature_level::FeatureLevel;
use crate::machine::{Command, Seed};
use crate::protocol::UpgradeStatus;
use crate::raft::{Envelope, Message, ReadId};
use crate::replica::Piggyback;
use crate::types::{Digest, Incarnation, Index, Term};

/// The next deadline of the machine, as one replica knows it.
#[derive(Default)]
pub(super) struct Deadlines {
    /// In milliseconds since the Unix epoch, by the log's time.
    pub(super) next_ms: Option<u64>,
    /// See [`Machine::timers_per_entry`](crate::machine::Machine::timers_per_entry).
    pub(super) timers_per_entry: Option<u32>,
    /// The latest entry that this replica has proposed to advance the time.
    pub(super) proposed: Option<(Term, Index)>,
    /// How many consecutive entries, up to that one, had no work due. They only gave queries the current time.
    pub(super) clock_only_count: u64,
}

impl Deadlines {
    pub(super) fn is_due(&self, at_ms: u64) -> bool {
        self.next_ms.is_some_and(|next_ms| next_ms <= at_ms)
    }

    /// The command that advances the time.
    pub(super) fn command(&self) -> Command {
        self.timers_per_entry.map_or(Command::AdvanceTime, |count| Command::RunTimers { count })
    }
}

/// The requests that are waiting for the log's time to advance.
#[derive(Default)]
pub(super) struct Present {
    /// The time that the leader's machine must reach for its live queries.
    pub(super) own_ms: Option<u64>,
    /// The requests of followers, oldest first, each with the time that the machine must reach.
    pub(super) held: VecDeque<(u64, Envelope)>,
    /// This follower's latest ReadIndex request that needs the current time.
    pub(super) request: Option<ReadId>,
    /// When live queries need to run again, by the log's time.
    pub(super) live_ms: Option<u64>,
    /// When the machine last reported an entry, by [`Now::monotonic_ms`](super::Now::monotonic_ms).
    pub(super) applied_at_ms: u64,
}

impl Present {
    pub(super) fn applied(&mut self, monotonic_ms: u64) {
        self.applied_at_ms = monotonic_ms;
    }

    /// Whether live queries depend on the clock, in which case the replica needs ticks.
    pub(super) fn is_followed(&self) -> bool {
        self.live_ms.is_some()
    }

    /// Returns the piggyback that replaces a follower's report on `message`, if any.
    pub(super) fn piggyback(&self, message: &Message) -> Option<Piggyback> {
        matches!(message, Message::ReadIndex { id } if self.request == Some(*id)).then_some(Piggyback::NeedsTime)
    }
}

/// The state of feature levels in one replica.
pub(super) struct FeatureLevels {
    /// The level that this peer reports to its leader.
    pub(super) own: FeatureLevel,
    /// The cluster's level, as of the last entry applied.
    pub(super) cluster: FeatureLevel,
    /// Whether an entry has had an effect. If so, reaching [`FeatureLevel::ANY_ENGINE`] takes a snapshot.
    pub(super) has_calls: bool,
    /// The term to which `reported` and `proposed` belong.
    pub(super) term: Term,
    /// The levels that the other members have reported to this leader.
    pub(super) reported: BTreeMap<Incarnation, FeatureLevel>,
    /// The level that this leader has proposed.
    pub(super) proposed: Option<FeatureLevel>,
    /// The seed that this replica proposes if the cluster has none.
    pub(super) seed: Seed,
    /// For how many more ticks the leader of a new cluster holds back writes until it can propose the seed.
    pub(super) seed_wait_ticks: u32,
}

impl FeatureLevels {
    pub(super) fn new() -> Self {
        Self {
            own: FeatureLevel::NEWEST,
            cluster: FeatureLevel::FIRST,
            has_calls: false,
            term: Term::ZERO,
            reported: BTreeMap::new(),
            proposed: None,
            seed: Seed::FIXED,
            seed_wait_ticks: 0,
        }
    }

    /// Reports from an earlier term do not count: the member might have been downgraded to an older version since.
    pub(super) fn enter(&mut self, term: Term) {
        debug_assert!(term >= self.term, "the term never goes back");
        if self.term != term {
            self.term = term;
            self.reported = BTreeMap::new();
            self.proposed = None;
        }
    }
}

/// The state of upgrades in one replica.
#[derive(Default)]
pub(super) struct Upgrades {
    /// The components that the log needs and this node has.
    pub(super) ready: BTreeSet<Digest>,
    /// The component that was requested last, and whether the request is yet to be sent.
    pub(super) requested: Option<(Digest, bool)>,
    /// The component that the machine has moved to since it started or was restored.
    pub(super) moved_to: Option<Digest>,
    /// The result of the latest upgrade since then.
    pub(super) latest: Option<UpgradeStatus>,
    /// The entry since which no other component has run. Unlike the above, it outlasts a restore.
    pub(super) component_since: Index,
}

impl Upgrades {
    /// Forgets the latest upgrade after the machine was restored from a snapshot.
    pub(super) fn restored(&mut self) {
        self.moved_to = None;
        self.latest = None;
    }

    /// Returns the component to request, if any. Each request is returned once.
    pub(super) fn take_wanted(&mut self) -> Option<Digest> {
        let (component, is_new) = self.requested.as_mut()?;
        std::mem::take(is_new).then_some(*component)
    }
}
