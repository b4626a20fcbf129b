//! Looks for lost objects without being asked. An archiver by itself only notices the loss of its last segment or base.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::archive::{Archive, ArchiveError, SealedBase, SegmentHeader};
use crate::server::node::archiving::context::{Context, blocking};
use crate::server::node::archiving::waiters::{Goal, Waiter};

const AUDIT_INTERVAL: Duration = Duration::from_secs(3_600);

/// What a target lacks.
enum Loss {
    /// The latest segment.
    End,
    /// This base, or an object after it.
    After(SealedBase),
}

/// Checks the archive that a leader has inherited, and then checks it regularly. Runs until it is dropped.
pub(super) async fn run(context: Context, archiver: mpsc::Sender<Waiter>) {
    let mut is_first = true;
    loop {
        match check(&context).await {
            Ok(Some(Loss::After(base))) => drop(wait_for_base(&archiver, Some(base)).await),
            // An archiver that starts reads the end by itself.
            Ok(Some(Loss::End)) if !is_first => {
                // It replaces a missing segment, but a damaged one takes a new base.
                if let Some(header) = wait_for_base(&archiver, None).await
                    && let Ok(Some(_)) = check(&context).await
                {
                    wait_for_base(&archiver, header.base).await;
                }
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(peer = %context.peer, error, "cannot check the archive for lost objects"),
        }

        is_first = false;
        sleep(AUDIT_INTERVAL).await;
    }
}

/// Returns the latest header. The archiver reports the loss and its own failures, and keeps retrying.
async fn wait_for_base(archiver: &mpsc::Sender<Waiter>, broken: Option<SealedBase>) -> Option<SegmentHeader> {
    let (waiter, completion) = Waiter::new(Goal::Base { broken });
    archiver.send(waiter).await.ok()?;
    completion.await.ok()?.ok()
}

async fn check(context: &Context) -> Result<Option<Loss>, String> {
    let opener = context.clone();
    let work = move || find_loss(&opener.archive()?).map_err(|error| error.to_string());
    blocking(&context.shared()?.audit_slots, work).await
}

fn find_loss(archive: &Archive) -> Result<Option<Loss>, ArchiveError> {
    let Some(SegmentHeader { base, last, .. }) = archive.latest_header()? else { return Ok(Some(Loss::End)) };
    match base {
        Some(base) if !archive.can_restore(&base, last.index)? => Ok(Some(Loss::After(base))),
        // Without a base, the archiver is already taking one.
        _ => Ok(None),
    }
}
