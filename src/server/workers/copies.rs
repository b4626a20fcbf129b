//! Decides which copies of a state may be dropped. Machines and images of a running peer are only given up here.
//!
//! Usually the peer's files can rebuild its main machine, so everything in memory is a cache. For a backend that ends if
//! its snapshot is damaged, or if it is not exact and loses state. What is in memory is then the last good copy.

use crate::machine::Runner;
use crate::server::workers::backend::serde_snapshots::defect::Defect;
use crate::server::workers::common::Common;
use crate::server::workers::job::MachineEvent;

/// What would rebuild the main machine if it were gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fallback {
    /// The latest snapshot and the log. Another snapshot can replace them.
    Files,
    /// The same, but another snapshot would lose state, so the peer keeps its log.
    Log,
    /// Only the image, with the log after it.
    Image,
    /// The main machine is the last good copy.
    Nothing,
}

/// What is wrong with a backend's files.
#[derive(Default)]
pub(super) struct FileFaults {
    /// Whether the latest snapshot is damaged or missing.
    is_damaged: bool,
    defect: Option<Defect>,
}

impl Common {
    pub(super) fn fallback(&self) -> Fallback {
        let FileFaults { is_damaged, defect } = self.file_faults;
        if is_damaged || self.is_live_only() {
            if self.has_image() { Fallback::Image } else { Fallback::Nothing }
        } else if defect.is_some() {
            Fallback::Log
        } else {
            Fallback::Files
        }
    }

    /// Whether the peer's files no longer lead to the state of the main machine.
    pub(super) fn has_last_good_copy(&self) -> bool {
        matches!(self.fallback(), Fallback::Image | Fallback::Nothing)
    }

    /// Whether the files lead to a wrong state, which unlike damage would not be noticed.
    pub(super) fn is_live_only(&self) -> bool {
        self.defect().is_some_and(|defect| defect.is_live_only)
    }

    pub(super) fn has_image(&self) -> bool {
        self.runner.as_ref().is_some_and(|runner| runner.image().is_some())
    }

    pub(super) fn defect(&self) -> Option<Defect> {
        self.file_faults.defect
    }

    /// Takes over what the node has recorded before its restart. The event loop knows that already.
    pub(super) fn recall_defect(&mut self, defect: Option<Defect>) {
        self.file_faults.defect = defect;
    }

    pub(super) fn set_defect(&mut self, defect: Option<Defect>) {
        if std::mem::replace(&mut self.file_faults.defect, defect) != defect {
            self.events.push(MachineEvent::Defect(defect));
        }
    }

    pub(super) fn set_snapshot_damaged(&mut self, is_damaged: bool) {
        self.file_faults.is_damaged = is_damaged;
    }

    /// Frees the machine's memory until a job needs it again.
    ///
    /// # Panics
    /// If it is the last good copy.
    pub(super) fn unload(&mut self) {
        assert_ne!(self.fallback(), Fallback::Nothing, "the last good copy of a state is never unloaded by choice");
        self.give_up_machine();
    }

    /// Drops a machine that has died, or that would get the process killed, even if nothing can rebuild it. The leader
    /// then sends the state again.
    pub(super) fn give_up_machine(&mut self) {
        if let Some(runner) = &mut self.runner {
            runner.unload();
        }
        self.drop_image();
    }

    /// Frees the image, unless it is the only way to rebuild the machine.
    pub(super) fn drop_image(&mut self) {
        let before = self.fallback();
        if before != Fallback::Image {
            self.runner.iter_mut().for_each(Runner::drop_image);
        }
        assert_eq!(self.fallback(), before, "an image is only dropped while it is a cache");
    }
}
