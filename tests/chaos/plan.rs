//! Which faults are injected, in which order. That depends on the seed alone.
//!
//! When a fault begins also depends on the run, since each fault lasts until everything that it broke is repaired. Each
//! kind comes once before any kind repeats.

use std::collections::VecDeque;
use std::time::Duration;

use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

/// How many faults may be active at a time.
pub const MAX_AT_ONCE: usize = 2;
/// How many other faults may overtake the first one in the queue.
const MAX_OVERTAKEN: usize = 4;
/// A far clock lasts this many times as long as other faults: up to a minute.
const FAR_CLOCK_LASTS: u32 = 4;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A node is killed with SIGKILL, and started again.
    Kill,
    /// The leader is paused for longer than an election timeout.
    StopLeader,
    /// The nodes are partitioned into two sides.
    PartitionHalves,
    /// A node receives nothing from the others, or they receive nothing from it.
    PartitionOneWay,
    /// The leader is cut off from all other nodes, but not from clients.
    LeaderAlone,
    /// Two sides cannot reach each other. One node reaches both, but relays nothing.
    Bridge,
    /// Packets are lost.
    Loss,
    /// Packets are delayed.
    Delay,
    /// Packets are reordered.
    Reorder,
    /// Packets are duplicated.
    Duplicate,
    /// The disk is full.
    FullDisk,
    /// Syncs of the disk take longer.
    SlowDisk,
    /// A sync of the log fails. The node must stop, and is started again.
    FsyncError,
    /// The wall clock jumps.
    ClockJump,
    /// A node loses all data, and new peers replace its peers.
    Wipe,
    /// One bit in a node's files is flipped.
    BitFlip,
    /// Peers leave a cluster, and others join it.
    Members,
    /// Leadership is transferred.
    Transfer,
    /// A cluster is upgraded to another build of its backend.
    Upgrade,
    /// A follower is paused until it needs a snapshot.
    Snapshot,
    /// All nodes are killed with SIGKILL at once, and started again.
    RestartAll,
    /// All nodes lose power at once, and all data that was not synced.
    PowerCut,
    /// The storage below a node's disk has less space than the disk reports, and becomes full.
    ThinDisk,
    /// The disk is full when a node starts after it was killed.
    FullAtStart,
    /// An older copy replaces a node's files.
    OldCopy,
    /// A clone of a node runs beside it, with its certificate.
    ClonedNode,
    /// The wall clock is a month ahead, or at 1970.
    FarClock,
    /// The compiled components are removed.
    NoCache,
    /// One bit in a used page of a service's state is flipped, while its node runs or is stopped.
    StateFlip,
    /// The disk of the services' states is full, and that of the log is not.
    FullStateDisk,
    /// Very many rows of a service end at the same moment.
    MassExpiry,
    /// Timers of a service fail several times before they succeed.
    FailingTimers,
}

/// What a kind of fault affects. Which faults may overlap depends on that.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    /// How well the network carries packets.
    Quality,
    /// Which nodes can reach each other.
    Partition,
    /// One node, which keeps its data.
    Node,
    /// The data of one node.
    Data,
    /// One cluster.
    Cluster,
    /// All nodes.
    All,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 32] = [
        Self::Kill,
        Self::StopLeader,
        Self::PartitionHalves,
        Self::PartitionOneWay,
        Self::LeaderAlone,
        Self::Bridge,
        Self::Loss,
        Self::Delay,
        Self::Reorder,
        Self::Duplicate,
        Self::FullDisk,
        Self::SlowDisk,
        Self::FsyncError,
        Self::ClockJump,
        Self::Wipe,
        Self::BitFlip,
        Self::Members,
        Self::Transfer,
        Self::Upgrade,
        Self::Snapshot,
        Self::RestartAll,
        Self::PowerCut,
        Self::ThinDisk,
        Self::FullAtStart,
        Self::OldCopy,
        Self::ClonedNode,
        Self::FarClock,
        Self::NoCache,
        Self::StateFlip,
        Self::FullStateDisk,
        Self::MassExpiry,
        Self::FailingTimers,
    ];

    /// Its name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill9",
            Self::StopLeader => "stop-leader",
            Self::PartitionHalves => "partition-halves",
            Self::PartitionOneWay => "partition-one-way",
            Self::LeaderAlone => "leader-alone",
            Self::Bridge => "bridge",
            Self::Loss => "loss",
            Self::Delay => "delay",
            Self::Reorder => "reorder",
            Self::Duplicate => "duplicate",
            Self::FullDisk => "full-disk",
            Self::SlowDisk => "slow-disk",
            Self::FsyncError => "fsync-error",
            Self::ClockJump => "clock-jump",
            Self::Wipe => "wipe",
            Self::BitFlip => "bit-flip",
            Self::Members => "members",
            Self::Transfer => "transfer",
            Self::Upgrade => "upgrade",
            Self::Snapshot => "snapshot",
            Self::RestartAll => "restart-all",
            Self::PowerCut => "power-cut",
            Self::ThinDisk => "thin-disk",
            Self::FullAtStart => "full-at-start",
            Self::OldCopy => "old-copy",
            Self::ClonedNode => "cloned-node",
            Self::FarClock => "far-clock",
            Self::NoCache => "no-cache",
            Self::StateFlip => "state-flip",
            Self::FullStateDisk => "full-state-disk",
            Self::MassExpiry => "mass-expiry",
            Self::FailingTimers => "failing-timers",
        }
    }

    /// Whether two faults may be active at the same time.
    ///
    /// No cluster survives when a majority of its replicas loses entries that they acknowledged. So the plan has no
    /// faults that no system could survive:
    /// - Only one node at a time loses data. The fault lasts until its replicas were replaced or have caught up.
    /// - A node that runs from an older copy may vote for a candidate that lacks entries which the node had
    ///   acknowledged. Until it has caught up, only the others have those entries. So no other fault may stop or
    ///   isolate a node, or make the leader change.
    pub fn may_overlap(self, other: Self) -> bool {
        if self == other {
            return false;
        }
        let is_either = |is: fn(Self) -> bool| is(self) || is(other);
        let are_both = |is: fn(Self) -> bool| is(self) && is(other);
        if are_both(Self::risks_data) || are_both(Self::changes_members) || are_both(Self::sets_clock) {
            return false;
        }
        if is_either(Self::runs_old_copy) {
            return is_either(Self::keeps_all_connected);
        }
        // While one of three nodes is away for long, no other can replace a leader that is paused or cut off.
        if is_either(Self::needs_successor) && is_either(Self::is_long) {
            return false;
        }
        let is_of_network = |kind: Self| matches!(kind.class(), Class::Quality | Class::Partition);
        match (self.class(), other.class()) {
            (Class::All, _) => is_of_network(other),
            (_, Class::All) => is_of_network(self),
            _ => true,
        }
    }

    /// Whether a node may lose entries that it has acknowledged.
    fn risks_data(self) -> bool {
        self.class() == Class::Data || matches!(self, Self::FsyncError | Self::ThinDisk)
    }

    /// Whether it changes the members of clusters, or fails if another fault does.
    fn changes_members(self) -> bool {
        self.class() == Class::Data || matches!(self, Self::Members | Self::Snapshot)
    }

    /// Whether it makes a clock wrong. Wrong clocks must stay a minority.
    fn sets_clock(self) -> bool {
        matches!(self, Self::ClockJump | Self::FarClock)
    }

    /// Whether a node runs from a copy that lacks entries which the node has acknowledged.
    fn runs_old_copy(self) -> bool {
        matches!(self, Self::OldCopy | Self::ClonedNode)
    }

    /// Whether all nodes stay up and connected, and keep their leaders.
    fn keeps_all_connected(self) -> bool {
        matches!(self, Self::Reorder | Self::Duplicate | Self::Upgrade)
    }

    fn needs_successor(self) -> bool {
        matches!(self, Self::StopLeader | Self::LeaderAlone)
    }

    fn is_long(self) -> bool {
        self.class() == Class::Data || self == Self::Snapshot
    }

    fn class(self) -> Class {
        match self {
            Self::Loss | Self::Delay | Self::Reorder | Self::Duplicate => Class::Quality,
            Self::PartitionHalves | Self::PartitionOneWay | Self::LeaderAlone | Self::Bridge => Class::Partition,
            Self::Kill
            | Self::StopLeader
            | Self::FullDisk
            | Self::SlowDisk
            | Self::FsyncError
            | Self::ClockJump
            | Self::ThinDisk
            | Self::FullAtStart
            | Self::FarClock
            | Self::NoCache
            | Self::FullStateDisk => Class::Node,
            Self::Wipe | Self::BitFlip | Self::OldCopy | Self::ClonedNode | Self::StateFlip => Class::Data,
            Self::Members
            | Self::Transfer
            | Self::Upgrade
            | Self::Snapshot
            | Self::MassExpiry
            | Self::FailingTimers => Class::Cluster,
            Self::RestartAll | Self::PowerCut => Class::All,
        }
    }
}

impl std::str::FromStr for Kind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let names = || Self::ALL.map(Self::name).join(", ");
        Self::ALL.into_iter().find(|kind| kind.name() == name).ok_or_else(|| format!("one of {}", names()))
    }
}

/// A planned fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// Its kind.
    pub kind: Kind,
    /// The seed of its random choices, such as that of a node.
    pub seed: u64,
    /// How long it lasts at least, where the harness decides that.
    pub duration: Duration,
    /// How long no other fault takes its place afterwards.
    pub pause: Duration,
}

/// An endless sequence of faults.
pub struct Plan {
    kinds: Vec<Kind>,
    random: ChaCha8Rng,
    /// The longest duration of a fault, and the longest pause after it.
    max_lengths: (Duration, Duration),
    queue: VecDeque<Planned>,
    /// How many faults have overtaken the first one in the queue.
    overtaken: usize,
}

impl Plan {
    /// Plans faults of these kinds. Short runs have short faults, so that every kind gets its turn.
    pub fn new(seed: u64, kinds: Vec<Kind>, run: Duration) -> Self {
        let is_short = run < Duration::from_secs(400);
        let (longest, pause) = if is_short { (5, 1) } else { (15, 6) };
        let max_lengths = (Duration::from_secs(longest), Duration::from_secs(pause));
        Self { kinds, random: ChaCha8Rng::seed_from_u64(seed), max_lengths, queue: VecDeque::new(), overtaken: 0 }
    }

    /// Takes the first fault that may overlap with the active ones. Returns none if there is no such fault in the
    /// queue, or if the first one was overtaken too often: kinds that rarely may overlap must get their turn, too.
    pub fn next(&mut self, active: &[Kind]) -> Option<Planned> {
        if self.queue.len() < self.kinds.len() {
            self.add_round();
        }
        let fits = |planned: &Planned| active.iter().all(|kind| planned.kind.may_overlap(*kind));
        let place = self.queue.iter().position(fits)?;
        if place > 0 && self.overtaken >= MAX_OVERTAKEN {
            return None;
        }
        self.overtaken = if place > 0 { self.overtaken + 1 } else { 0 };
        self.queue.remove(place)
    }

    /// Repeats a kind of fault that had no effect, after the next fault in the queue, with other random choices.
    pub fn again(&mut self, kind: Kind) {
        let planned = self.planned(kind);
        self.queue.insert(self.queue.len().min(1), planned);
    }

    fn add_round(&mut self) {
        let mut kinds = self.kinds.clone();
        kinds.shuffle(&mut self.random);
        for kind in kinds {
            let planned = self.planned(kind);
            self.queue.push_back(planned);
        }
    }

    fn planned(&mut self, kind: Kind) -> Planned {
        let (longest, pause) = self.max_lengths;
        let seed = self.random.random();
        let times = if kind == Kind::FarClock { FAR_CLOCK_LASTS } else { 1 };
        let duration = Duration::from_secs(2) + (longest - Duration::from_secs(2)).mul_f64(self.random.random());
        Planned { kind, seed, duration: duration * times, pause: pause.mul_f64(self.random.random()) }
    }
}
