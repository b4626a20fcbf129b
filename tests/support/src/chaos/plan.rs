//! Decides which faults are injected and in which order, based only on the seed.
//!
//! Start times also depend on the run, because each fault lasts until its damage is repaired. Every kind occurs once
//! before any kind repeats.

use std::collections::VecDeque;
use std::time::Duration;

use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

/// Maximum number of concurrent faults.
pub const MAX_AT_ONCE: usize = 2;
/// Maximum number of faults that can overtake the head of the queue.
const MAX_OVERTAKEN: usize = 4;
/// A `FarClock` fault lasts this many times as long as other faults, up to a minute.
const FAR_CLOCK_LASTS: u32 = 4;
/// An `ArchiveOutage` lasts this many times as long, so that leaders change and logs are compacted meanwhile.
const OUTAGE_LASTS: u32 = 3;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A node is killed with SIGKILL and restarted.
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
    /// The clients do not reach the leader, or do not hear it, or neither. The other nodes do.
    ClientsCut,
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
    /// Disk syncs are delayed.
    SlowDisk,
    /// A sync of the log fails. The node must stop, and is then restarted.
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
    /// A cluster is upgraded to another build of its component.
    Upgrade,
    /// A follower is paused until it needs a snapshot.
    Snapshot,
    /// All nodes are killed with SIGKILL at the same time and restarted.
    RestartAll,
    /// All nodes lose power at the same time, and with it all unsynced data.
    PowerCut,
    /// A node's thinly provisioned storage fills up while its file system still reports free space.
    ThinDisk,
    /// A killed node restarts with a full disk.
    FullAtStart,
    /// An older copy replaces a node's files.
    OldCopy,
    /// A clone of a node runs alongside it, with the same certificate.
    ClonedNode,
    /// The wall clock is a month ahead, or at 1970.
    FarClock,
    /// The cache of compiled components is deleted.
    NoCache,
    /// One bit is flipped in a used page of a service's state, while its node is running or stopped.
    StateFlip,
    /// The disk that holds service state is full, but the log's disk is not.
    FullStateDisk,
    /// Many rows of a service expire at the same instant.
    MassExpiry,
    /// Timers of a service fail several times before they succeed.
    FailingTimers,
    /// The directory to which all nodes archive is missing, replaced by a file, or full.
    ArchiveOutage,
    /// All clusters move to the reserve nodes, the other nodes are switched off for a while, and the clusters return.
    Move,
    /// All nodes restart with empty disks, each as soon as the previous one reports that it is ready.
    ReplaceDisks,
    /// Clients reach only one reserve node, which relays for them. It loses answers, and it and a leader are killed.
    Relay,
    /// One name is created on two sets of nodes at the same time, during partitions and kills.
    RivalNames,
    /// A cluster is deleted by force and restored while some of its nodes are down. They return in any order.
    MissedDeletion,
    /// A removed peer, or the stale side of a forced recovery, is deleted while the live cluster is down.
    StaleDeletion,
    /// The syncs of one node hang or take 300 ms, until it has handed over its clusters and all of them serve.
    StuckDisk,
    /// A client floods a cluster with writes that have short timeouts. Another client must still be served.
    Overload,
    /// A node runs with too little memory for a backend, whose cluster must serve without it.
    NoMemory,
}

/// The scope of a kind of fault. It determines which faults may overlap.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    /// The quality of packet delivery.
    Quality,
    /// Connectivity between nodes.
    Partition,
    /// One node, which keeps its data.
    Node,
    /// The data of one node.
    Data,
    /// One cluster.
    Cluster,
    /// All nodes.
    All,
    /// The archive target, which no cluster needs to run.
    Target,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 43] = [
        Self::Kill,
        Self::StopLeader,
        Self::PartitionHalves,
        Self::PartitionOneWay,
        Self::LeaderAlone,
        Self::Bridge,
        Self::ClientsCut,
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
        Self::ArchiveOutage,
        Self::Move,
        Self::ReplaceDisks,
        Self::Relay,
        Self::RivalNames,
        Self::MissedDeletion,
        Self::StaleDeletion,
        Self::StuckDisk,
        Self::Overload,
        Self::NoMemory,
    ];

    /// Returns the name used on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill9",
            Self::StopLeader => "stop-leader",
            Self::PartitionHalves => "partition-halves",
            Self::PartitionOneWay => "partition-one-way",
            Self::LeaderAlone => "leader-alone",
            Self::Bridge => "bridge",
            Self::ClientsCut => "clients-cut",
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
            Self::ArchiveOutage => "archive-outage",
            Self::Move => "move",
            Self::ReplaceDisks => "replace-disks",
            Self::Relay => "relay",
            Self::RivalNames => "rival-names",
            Self::MissedDeletion => "missed-deletion",
            Self::StaleDeletion => "stale-deletion",
            Self::StuckDisk => "stuck-disk",
            Self::Overload => "overload",
            Self::NoMemory => "no-memory",
        }
    }

    /// Returns whether two faults may be active at the same time.
    ///
    /// No cluster survives a majority of its replicas losing acknowledged entries, so the plan avoids combinations that
    /// no system could survive:
    /// - Only one node at a time loses data. The fault lasts until its replicas have been replaced or have caught up.
    /// - A node that runs from an older copy might vote for a candidate that lacks entries the node had acknowledged.
    ///   Until it has caught up, only the other nodes have those entries, so no other fault may stop or isolate a node
    ///   or change the leader.
    /// - A client cannot find a cluster that left all its nodes while the client was cut off.
    /// - The harness is a client too, and needs the nodes for the faults in which it acts as an operator.
    pub fn may_overlap(self, other: Self) -> bool {
        if self == other {
            return false;
        }
        let is_either = |is: fn(Self) -> bool| is(self) || is(other);
        let are_both = |is: fn(Self) -> bool| is(self) && is(other);
        if is_either(|kind| kind.class() == Class::Target) {
            return true;
        }
        if are_both(Self::risks_data) || are_both(Self::changes_members) || are_both(Self::sets_clock) {
            return false;
        }
        if is_either(|kind| kind == Self::ClientsCut) && !are_both(Self::needs_no_operator) {
            return false;
        }
        if is_either(Self::runs_old_copy) || is_either(Self::checks_liveness) {
            return is_either(Self::keeps_all_connected);
        }
        if is_either(|kind| kind == Self::Move) {
            return is_either(|kind| matches!(kind, Self::Delay | Self::Reorder | Self::Duplicate));
        }
        // While one of three nodes is down for a long time, a paused or isolated leader cannot be replaced.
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

    /// Returns whether a node can lose acknowledged entries.
    fn risks_data(self) -> bool {
        self.class() == Class::Data || matches!(self, Self::FsyncError | Self::ThinDisk)
    }

    /// Returns whether this fault changes cluster membership, or would fail if another fault did.
    fn changes_members(self) -> bool {
        self.class() == Class::Data || matches!(self, Self::Members | Self::Snapshot)
    }

    /// Returns whether this fault makes a clock wrong. Wrong clocks must remain a minority.
    fn sets_clock(self) -> bool {
        matches!(self, Self::ClockJump | Self::FarClock)
    }

    /// Returns whether a node runs from a copy that lacks acknowledged entries.
    fn runs_old_copy(self) -> bool {
        matches!(self, Self::OldCopy | Self::ClonedNode)
    }

    /// Returns whether clusters must serve during this fault, which needs a healthy majority.
    fn checks_liveness(self) -> bool {
        matches!(self, Self::StuckDisk | Self::Overload | Self::NoMemory)
    }

    /// Returns whether all nodes stay up and connected, and all leaders stay in place.
    fn keeps_all_connected(self) -> bool {
        matches!(self, Self::Reorder | Self::Duplicate | Self::Upgrade)
    }

    fn needs_no_operator(self) -> bool {
        matches!(self.class(), Class::Quality | Class::Partition)
            || matches!(self, Self::Kill | Self::StopLeader | Self::SlowDisk | Self::RestartAll | Self::PowerCut)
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
            Self::PartitionHalves | Self::PartitionOneWay | Self::LeaderAlone | Self::Bridge | Self::ClientsCut => {
                Class::Partition
            }
            Self::Kill
            | Self::StopLeader
            | Self::FullDisk
            | Self::SlowDisk
            | Self::StuckDisk
            | Self::FsyncError
            | Self::ClockJump
            | Self::ThinDisk
            | Self::FullAtStart
            | Self::FarClock
            | Self::NoCache
            | Self::NoMemory
            | Self::FullStateDisk => Class::Node,
            Self::Wipe | Self::BitFlip | Self::OldCopy | Self::ClonedNode | Self::StateFlip => Class::Data,
            Self::Members
            | Self::Transfer
            | Self::Upgrade
            | Self::Snapshot
            | Self::MassExpiry
            | Self::Overload
            | Self::FailingTimers => Class::Cluster,
            Self::RestartAll
            | Self::PowerCut
            | Self::Move
            | Self::ReplaceDisks
            | Self::Relay
            | Self::RivalNames
            | Self::MissedDeletion
            | Self::StaleDeletion => Class::All,
            Self::ArchiveOutage => Class::Target,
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
    /// The kind of fault.
    pub kind: Kind,
    /// The seed for its random choices, such as the target node.
    pub seed: u64,
    /// The minimum duration, for faults whose length the harness controls.
    pub duration: Duration,
    /// How long its slot stays empty afterwards.
    pub pause: Duration,
}

/// An endless sequence of faults.
pub struct Plan {
    kinds: Vec<Kind>,
    random: ChaCha8Rng,
    /// The maximum duration of a fault and the maximum pause after it.
    max_lengths: (Duration, Duration),
    queue: VecDeque<Planned>,
    /// The number of faults that have overtaken the head of the queue.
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

    /// Removes and returns the first fault that may overlap with the active ones. Returns `None` if there is none, or
    /// if the head of the queue has been overtaken too often. The limit keeps kinds that can rarely overlap from
    /// starving.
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

    /// Reschedules a kind of fault that had no effect. It runs after the next fault in the queue, with a new seed.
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
        let times = match kind {
            Kind::FarClock => FAR_CLOCK_LASTS,
            Kind::ArchiveOutage => OUTAGE_LASTS,
            _ => 1,
        };
        let duration = Duration::from_secs(2) + (longest - Duration::from_secs(2)).mul_f64(self.random.random());
        Planned { kind, seed, duration: duration * times, pause: pause.mul_f64(self.random.random()) }
    }
}
