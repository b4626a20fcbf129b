//! All thresholds of a node's memory, in percent of its limit. The rest is for buffers, program code and the kernel.
//!
//! | percent | of | from there on |
//! |---|---|---|
//! | 60 | use | no [optional](Purpose::Optional) copy is made |
//! | 70 | use or demand | optional copies and caches go; by demand, the node warns too |
//! | 80 | demand | the node is full |
//! | 85 | use | memory is tight, and nothing is [admitted](Purpose::Admission) |
//! | 89 | use | a full node checks no steady backend for shrinkage |
//! | 90 | use | no [required](Purpose::Required) instance is built |
//! | 93 | use | a main machine that [grows](Purpose::Growth) is dropped |

/// What memory is asked for. Its value is the percentage that may be in use afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Work that only saves time or finds defects early: an image, or a trial that nobody has asked for.
    Optional = 60,
    /// Work that can be refused now, and not later: an upgrade, a restore, or loading a machine that did not fit.
    Admission = 85,
    /// An instance or an image that a call, a snapshot or a hand-over needs.
    Required = 90,
    /// Keeping a main machine that has grown. It is the highest, so that copies yield first.
    Growth = 93,
}

pub(super) const LOW_PERCENT: u64 = 70;
pub(super) const FULL_PERCENT: u64 = 80;

/// Many allowances and exemptions add up, so they end here.
pub(super) const TIGHT_PERCENT: u64 = 85;

/// A backend that makes way for the check of its snapshot might not be loaded again.
pub(super) const NO_RELOAD_PERCENT: u64 = 89;

/// A pressure ends this far below its beginning, so that it does not flap.
pub(super) const HYSTERESIS_PERCENT: u64 = 5;
