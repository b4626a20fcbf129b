//! Takes a serde snapshot in the background. A throw-away machine writes it, and another is restored from it. Both must
//! answer samples of earlier calls alike.

use crate::machine::{Machine, Sample};
use crate::server::workers::backend::build::MachineSource;
use crate::server::workers::backend::serde_snapshots::audit::{Audit, AuditFailure, Finding};
use crate::server::workers::backend::serde_snapshots::behavior::Behavior;
use crate::server::workers::backend::snapshot::task::{NotWritten, Order, WrittenSnapshot};
use crate::server::workers::rebuild::RebuildSource;
use crate::sys::clock::thread_cpu_time;

/// Where the machine that writes the snapshot comes from.
pub(in crate::server::workers) enum SerdeSource {
    Image(MachineSource, Vec<Sample>),
    /// The previous snapshot and the log.
    Log(Audit),
}

/// How a snapshot was checked.
#[derive(Clone, Copy)]
pub(in crate::server::workers::backend) struct SerdeCheck {
    /// The linear memory of the machine that was restored from it.
    pub(super) restored_bytes: u64,
    /// Whether an earlier snapshot and the log have led to its state.
    pub(super) is_replayed: bool,
}

impl SerdeSource {
    /// The image and each machine are dropped as soon as possible, since two states might not fit into memory.
    pub(in crate::server::workers::backend) fn write(
        self,
        order: &Order,
        mut source: RebuildSource,
    ) -> Result<WrittenSnapshot, NotWritten> {
        let meta = &order.meta;
        let is_replayed = matches!(self, Self::Log(_)) && source.snapshot.is_some();
        let (mut machine, samples) = match self {
            Self::Image(from, samples) => (from.build(&mut source)?.ok_or(NotWritten::Overtaken)?, samples),
            Self::Log(audit) => (replay(&audit, &mut source)?, audit.samples),
        };
        order.check_none_exists(&source)?;

        let start = thread_cpu_time();
        let size_bytes = source.write_snapshot(&mut machine, meta)?;
        let writer_bytes = memory_bytes(&machine);
        let behavior = Behavior::of(&mut machine, &samples);
        drop(machine);

        let restored = source.verify_snapshot(meta)?;
        let restored_bytes = memory_bytes(&restored);
        if behavior.differs_from(restored) {
            source.store.snapshots().remove_one(source.incarnation, meta.position)?;
            return Err(NotWritten::Found(Finding::LossySnapshot(meta.position.index)));
        }
        let cpu_time = thread_cpu_time().saturating_sub(start);
        Ok(WrittenSnapshot {
            size_bytes,
            writer_bytes,
            cpu_time,
            check: Some(SerdeCheck { restored_bytes, is_replayed }),
        })
    }
}

pub(super) fn memory_bytes(machine: &Machine) -> u64 {
    machine.memory().map_or(0, |memory| memory.used_bytes)
}

/// Builds the machine that writes a snapshot.
fn replay(audit: &Audit, source: &mut RebuildSource) -> Result<Machine, NotWritten> {
    if !audit.copies_at.is_empty() {
        match audit.run(source) {
            Ok(machine) => return Ok(machine),
            Err(AuditFailure::Found(finding)) => return Err(NotWritten::Found(finding)),
            // The plain replay succeeds, or reports the cause.
            Err(AuditFailure::Inconclusive | AuditFailure::FatalSample(_)) => {}
        }
    }
    match audit.target.replay(source) {
        Err(error) if error.is_wrong_replay() => Err(NotWritten::Found(Finding::WrongReplay(source.snapshot_index()))),
        replayed => replayed?.ok_or(NotWritten::Overtaken),
    }
}
