//! `--retention`: says what a new value deletes, before it is set.

use std::time::Duration;

use crate::cli::common::output::complain;
use crate::cli::common::units::{exact_time, utc};
use crate::client::{ArchiveRequestError, ClusterAdmin};
use crate::settings::TargetName;

/// Warns if the archive in `target` has moments outside a retention, or might have. Returns whether it has warned.
/// `is_shorter` says whether the retention is below the current one.
pub(super) async fn warn_of_expiry(
    admin: &ClusterAdmin,
    target: TargetName,
    retention_ms: u64,
    is_shorter: bool,
    timeout: Duration,
) -> bool {
    let lost = match admin.expiring_moments(target, retention_ms, timeout).await {
        Ok(Some(moments)) => format!("the archived moments from {} to {}", utc(moments.start), utc(moments.end)),
        Ok(None) => return false,
        // An old leader would cause this warning for every new archive.
        Err(ArchiveRequestError::Unsupported(_)) if !is_shorter => return false,
        Err(error) => format!("all archived moments that are older (they cannot be listed: {error})"),
    };
    complain(format_args!("warning: a retention of {} will delete {lost}", exact_time(retention_ms)));
    true
}
