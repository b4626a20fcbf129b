//! Keeps the archives of clusters ([`crate::archive`]).
//!
//! Each leader of a cluster with an archive has an *archiver*: a task that asks the event loop what has been applied,
//! reads it from the store, and uploads it. No write waits for that, and an idle cluster's archiver sleeps.
//!
//! - `context`: what the archivers of a node share, and how they reach the event loop.
//! - `archiver`: the loop of segments. After any failure it starts over from what the target has.
//! - `resumption`: how the archive relates to the log of a new leader.
//! - `jobs`: what runs beside the segments, which is a deletion or the upload of a `base`.

mod archiver;
mod base;
mod context;
mod jobs;
mod resumption;

use std::sync::Arc;

use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::node::messages::wire::PeerRecord;
use crate::settings::TargetName;
use crate::types::{Incarnation, Term};
pub(super) use context::Archiving;
use context::Context;

/// A running archiver. Dropping it stops the task, but an upload in progress still completes.
pub(super) struct ArchiverHandle {
    /// Its target, and the term in which its peer leads.
    pub(super) duty: (TargetName, Term),
    wakeup: Arc<Notify>,
    task: AbortHandle,
}

impl Archiving {
    /// Starts the archiver of a leader.
    pub(super) fn start(
        self: &Arc<Self>,
        incarnation: Incarnation,
        record: &PeerRecord,
        duty @ (target, term): (TargetName, Term),
    ) -> ArchiverHandle {
        let (peer, cluster) = (record.peer.clone(), record.genesis.cluster);
        let context = Context { node: Arc::clone(self), incarnation, peer, cluster, target, term };
        let wakeup = Arc::new(Notify::new());
        let task = tokio::spawn(archiver::run(context, Arc::clone(&wakeup))).abort_handle();
        ArchiverHandle { duty, wakeup, task }
    }
}

impl ArchiverHandle {
    /// Reports that there are new entries.
    pub(super) fn wake(&self) {
        self.wakeup.notify_one();
    }
}

impl Drop for ArchiverHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}
