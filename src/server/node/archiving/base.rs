//! Takes a base, and uploads it.

use std::sync::Arc;

use crate::archive::{BaseName, FailedBase, Place, SealedBase};
use crate::server::node::archiving::context::{Context, in_background};
use crate::server::node::backup::PeerBackup;
use crate::server::node::messages::event::CoordinatorEvent;
use crate::types::Index;

/// A base that the target has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UploadedBase {
    pub(super) base: SealedBase,
    /// The last entry that its snapshot is known to cover.
    pub(super) snapshot: Index,
}

/// Uploads a backup of the peer's current state, or returns `None` if its snapshot is before `min_snapshot`. Dropping
/// the future ends the upload at its next chunk.
pub(super) async fn upload(
    context: Context,
    timeline: u64,
    min_snapshot: Index,
) -> Result<Option<UploadedBase>, FailedBase> {
    // The backup pins the log, so it begins only when it can run.
    let slots = Arc::clone(&context.shared()?.background_slots);
    let slot = slots.acquire_owned().await.expect("the semaphore is never closed");
    let peer = context.peer.name().to_owned();
    let plan = context.ask(|reply| CoordinatorEvent::BeginBackup { peer, reply }).await;
    let mut plan = plan.map_err(|error| format!("no base can be taken: {error}"))?;
    let state =
        (&mut plan.state).await.map_err(|_| "no base can be taken while the machine is being restored".to_owned())?;
    let state = state.map_err(|error| format!("no base can be taken: {error}"))?;
    let snapshot = state.snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.header().meta.position.index);
    if snapshot < min_snapshot {
        return Ok(None);
    }

    let (place, time_ms) = (Place { timeline, index: state.position.index }, state.time_ms);
    let backup = PeerBackup::new(plan, state);
    let name = BaseName { place, time_ms, made_ms: backup.header.made_ms };
    let lack_of_space = backup.watch_space(context.node.min_free_bytes);
    let waiter = Arc::new(());
    let is_wanted = Arc::downgrade(&waiter);
    let uploading = in_background(slot, move || {
        Ok(context.retrying_archive()?.put_base(name, backup.header.size_hint_bytes, |sink| {
            let mut sink =
                |chunk| if is_wanted.strong_count() > 0 { sink(chunk) } else { Err("it was cancelled".to_owned()) };
            backup.write(&mut sink).map_err(|error| error.to_string())
        }))
    });
    tokio::select! {
        uploaded = uploading => uploaded?.map(|base| Some(UploadedBase { base, snapshot })),
        _ = lack_of_space => Err("the node's disk filled up while a base was uploaded: make room there".to_owned().into()),
    }
}
