//! `--retention`: says what a new value deletes, before it is set.

use std::io::{IsTerminal as _, stderr, stdin};
use std::time::Duration;

use crate::cli::common::output::{Failure, complain};
use crate::cli::common::units::{exact_time, utc};
use crate::client::ClusterAdmin;
use crate::settings::TargetName;
use crate::util::task;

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
        Err(error) if is_shorter => format!("all archived moments that are older (they cannot be listed: {error})"),
        Ok(None) | Err(_) => return false,
    };
    complain(format_args!("warning: a retention of {} will delete {lost}", exact_time(retention_ms)));
    true
}

/// Asks whether to continue, unless there is no terminal to answer from.
pub(super) async fn confirm() -> Result<(), Failure> {
    if !stdin().is_terminal() || !stderr().is_terminal() {
        return Ok(());
    }
    complain("Delete them? [y/N]");
    // The connections must stay alive meanwhile.
    let answer = task::spawn_blocking(|| stdin().lines().next()?.ok()).await.ok().flatten();
    match answer.unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::failed("nothing was changed")),
    }
}
