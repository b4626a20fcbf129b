//! Injects each kind of fault, verifies that it had an effect, and repairs the damage.

mod changes;
mod damage;
mod deadlines;
mod deletions;
mod disks;
mod files;
mod liveness;
mod memory;
mod moves;
mod network;
mod outage;
#[path = "../../../src/store/disk/page_format.rs"]
#[allow(dead_code, reason = "the harness only walks the pages")]
mod page_format;
mod processes;
mod relays;
mod rivals;
mod rollout;
mod states;
mod tracer;

use std::time::Duration;

use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;
use zraft_test_support::chaos::plan::{Kind, Planned};

use crate::world::World;

/// `Ok(None)` means that the fault could not be applied, for example because another fault is using the node. An error
/// means that the nodes or the harness misbehaved.
pub type FaultResult = Result<Option<AppliedFault>, String>;

/// A fault that was applied.
pub struct AppliedFault {
    /// The affected nodes.
    pub nodes: Vec<usize>,
    /// Evidence that the fault had an effect, or an empty string if there is none.
    pub proof: String,
}

impl AppliedFault {
    fn on(node: usize, proof: String) -> FaultResult {
        Self::of(vec![node], proof)
    }

    fn of(nodes: Vec<usize>, proof: String) -> FaultResult {
        Ok(Some(Self { nodes, proof }))
    }
}

/// The inputs of one fault.
struct FaultContext<'a> {
    world: &'a World,
    random: ChaCha8Rng,
    duration: Duration,
}

/// Applies a planned fault, and returns when everything that it broke is repaired.
pub async fn apply(world: &World, planned: &Planned) -> FaultResult {
    let random = ChaCha8Rng::seed_from_u64(planned.seed);
    let context = FaultContext { world, random, duration: planned.duration };
    match planned.kind {
        Kind::Kill => context.kill().await,
        Kind::StopLeader => context.stop_leader().await,
        Kind::ClockJump => context.clock_jump().await,
        Kind::RestartAll => context.restart_all().await,
        Kind::PowerCut => context.power_cut().await,
        Kind::PartitionHalves => context.partition_halves().await,
        Kind::PartitionOneWay => context.partition_one_way().await,
        Kind::LeaderAlone => context.leader_alone().await,
        Kind::Bridge => context.bridge().await,
        Kind::ClientsCut => context.clients_cut().await,
        Kind::Loss => context.loss().await,
        Kind::Delay => context.delay().await,
        Kind::Reorder => context.reorder().await,
        Kind::Duplicate => context.duplicate().await,
        Kind::FullDisk => context.full_disk().await,
        Kind::SlowDisk => context.slow_disk().await,
        Kind::FsyncError => context.fsync_error().await,
        Kind::Wipe => context.wipe().await,
        Kind::BitFlip => context.bit_flip().await,
        Kind::Members => context.members().await,
        Kind::Transfer => context.transfer().await,
        Kind::Upgrade => context.upgrade().await,
        Kind::Snapshot => context.snapshot().await,
        Kind::ThinDisk => context.thin_disk().await,
        Kind::FullAtStart => context.full_at_start().await,
        Kind::OldCopy => context.old_copy().await,
        Kind::ClonedNode => context.cloned_node().await,
        Kind::FarClock => context.far_clock().await,
        Kind::NoCache => context.no_cache().await,
        Kind::StateFlip => context.state_flip().await,
        Kind::FullStateDisk => context.full_state_disk().await,
        Kind::MassExpiry => context.mass_expiry().await,
        Kind::FailingTimers => context.failing_timers().await,
        Kind::ArchiveOutage => context.archive_outage().await,
        Kind::Move => context.move_clusters().await,
        Kind::ReplaceDisks => context.replace_disks().await,
        Kind::Relay => context.relay().await,
        Kind::RivalNames => context.rival_names().await,
        Kind::MissedDeletion => context.missed_deletion().await,
        Kind::StaleDeletion => context.stale_deletion().await,
        Kind::StuckDisk => context.stuck_disk().await,
        Kind::Overload => context.overload().await,
        Kind::NoMemory => context.no_memory().await,
    }
}
