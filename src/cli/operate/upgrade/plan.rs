//! Shows what the upgrade of a service changes, and prepares it while the old component serves.

use std::sync::Arc;
use std::time::Duration;

use crate::cli::common::output::{Failure, Output};
use crate::cli::common::printable::in_line;
use crate::cli::common::progress::Progress;
use crate::client::ClusterAdmin;
use crate::interface::Interface;
use crate::protocol::{DataWrite, DataWritten, UpgradePlan, UpgradeTarget};
use crate::wasm::Inspection;

/// Returns the description and the interface of a service. It runs here, because its description is the result of a call.
pub(super) fn target(component: &[u8], drop: Vec<String>) -> Result<(UpgradeTarget, Interface), Failure> {
    match Inspection::of_cached(component).map_err(|error| Failure::failed(error.to_string()))? {
        Inspection { refusal: Some(reason), .. } => Err(Failure::failed(format!("nodes would refuse it: {reason}"))),
        Inspection { interface: None, .. } => {
            Err(Failure::usage("--deny-breaking is only for services; --canary tests the upgrade of a backend"))
        }
        Inspection { description, has_migration, interface: Some(interface), .. } => {
            let description = description.map(|it| it.to_json());
            Ok((UpgradeTarget { description, has_migration, drop }, Arc::unwrap_or_clone(interface)))
        }
    }
}

/// Prints a plan, and fails if the upgrade would be refused.
pub(in crate::cli) fn show(plan: &UpgradePlan, output: Output) -> Result<(), Failure> {
    plan.changes.iter().for_each(|change| output.say(format_args!("- {}", in_line(change.as_bytes()))));
    if plan.refusals.is_empty() {
        return Ok(());
    }
    let refusals: String = plan.refusals.iter().map(|refusal| format!("\n- {}", in_line(refusal.as_bytes()))).collect();
    Err(Failure::failed(format!("the upgrade would lose or misread data, so nothing was changed:{refusals}")))
}

/// Prints the changes that break deployed clients, or fails with them if they are denied.
pub(super) fn show_breaking(changes: &[String], is_denied: bool, output: Output) -> Result<(), Failure> {
    let lines = changes.iter().map(|change| in_line(change.as_bytes()));
    if is_denied && !changes.is_empty() {
        let list: String = lines.map(|line| format!("\n- {line}")).collect();
        return Err(Failure::failed(format!(
            "the upgrade would break deployed clients, so nothing was changed:{list}"
        )));
    }
    lines.for_each(|line| output.say(format_args!("- breaks clients of {line}")));
    Ok(())
}

/// Fills new indexes and checks rows, one piece per entry. `timeout` applies to each piece.
pub(super) async fn prepare(admin: &ClusterAdmin, target: UpgradeTarget, timeout: Duration) -> Result<(), Failure> {
    let (mut writer, mut progress) = (admin.data_writer().await?, Progress::begin());
    let piece = DataWrite::Prepare(target);
    let interrupted = |error| Failure::from(error).with_advice("the old component serves; run this again to continue");
    loop {
        match writer.write(&piece, timeout).await.map_err(interrupted)? {
            DataWritten::Done => return Ok(()),
            DataWritten::Preparing { table, rows } => progress.show(|| format!("preparing {table}: {rows} rows")),
            DataWritten::Refused { reason, .. } => {
                return Err(Failure::failed(format!("the cluster keeps the old component: {reason}")));
            }
        }
    }
}

/// Deletes what was prepared, by preparing for the component that runs.
pub(super) async fn abandon(admin: &ClusterAdmin, timeout: Duration) -> Result<(), Failure> {
    let description = admin.tables(0, timeout).await?.description.map(|it| it.to_json());
    // A description that lists migrations is valid only with the export.
    prepare(admin, UpgradeTarget { description, has_migration: true, drop: Vec::new() }, timeout).await
}
