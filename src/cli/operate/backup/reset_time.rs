//! `--reset-time`: sets the time of a restored state back to the clock, and says what that cannot repair.

use crate::cli::common::output::{Failure, complain};
use crate::cli::common::units::utc;
use crate::machine::{FAR_AHEAD_MS, Machine};
use crate::server::clocks::rough_duration;
use crate::sys::clock::wall_clock_ms;

/// Warns that a restore keeps the time of its state, if that is far ahead.
pub(super) fn warn_if_ahead(time_ms: u64) {
    let lead_ms = time_ms.saturating_sub(wall_clock_ms());
    if lead_ms > FAR_AHEAD_MS {
        complain(format_args!(
            "warning: the new cluster keeps the time {}, which is {} ahead of this computer's clock: to set it right, \
             delete the cluster, and restore it again with --reset-time",
            utc(time_ms),
            rough_duration(lead_ms)
        ));
    }
}

/// Sets the time of a state that has left its cluster back to `now_ms`.
pub(in crate::cli) fn reset_time(machine: &mut Machine, now_ms: u64) -> Result<(), Failure> {
    let lead = rough_duration(machine.time_ms().saturating_sub(now_ms));
    machine.set_time_back(now_ms).map_err(|fault| Failure::failed(format!("the time cannot be set back: {fault}")))?;

    complain(format_args!(
        "note: the time was set back by {lead}; the times in the component's own data are unchanged"
    ));
    if machine.has_backend_timers() {
        complain(format_args!(
            "warning: a backend keeps its deadlines in its own data, so those that are pending are {lead} late: set \
             them again"
        ));
    }
    Ok(())
}
