//! Keeps the archives of clusters ([`crate::archive`]).
//!
//! Each leader of a cluster with an archive has an *archiver*: a task that asks the event loop what has been applied,
//! reads it from the store, and uploads it. No write waits for that, and an idle cluster's archiver sleeps.
//!
//! - `context`: what the archivers of a node share, and how they reach the event loop.
//! - `archiver`: the loop of segments. After any failure it starts over from what the target has.
//! - `resumption`: how the archive relates to the log of a new leader.
//! - `jobs`: what runs beside the segments, which is a deletion or the upload of a `base`.
//! - `segments`: reads the log for a segment.
//! - `retention`: delays a shorter retention.
//! - `audit`: looks for lost objects.
//! - `deletion`: records that a cluster was deleted.
//! - `requests`: what administrators ask for. Those requests that need an upload become `waiters` of the archiver.
//!
//! # The life of an archive
//!
//! 1. A setting names the cluster's target, and each node's configuration says where that is. So neither locations nor
//!    credentials enter the log.
//! 2. The leader's archiver (`node/archiving`) reads applied entries from the store, and uploads them as segments, with
//!    the rulings on them and the hash chain at their end. Bases are backups, taken beside the segments. No write waits
//!    for either.
//! 3. The leader tells the followers how far it has come, and all keep the log after that (`replica/archive.rs`). A
//!    client that waits for the archive has the target checked (`node/archiving/requests.rs`).
//! 4. A new leader reads the latest segment, whose header has all that it needs to continue (`archive/segment.rs`). If
//!    its log cannot continue there, it leaves a gap or begins a timeline (`node/archiving/resumption.rs`).
//! 5. A command restores a base and applies segments in its own process (`tools/history`). For `zraft create --at` it
//!    then raises the index, turns the timers off (`machine/fork.rs`), and sends the nodes an ordinary backup. It
//!    replays the later entries too, to list the requests that the new cluster can repeat.
//! 6. `zraft restore` does that for each name whose archive records no deletion (`cli/operate/restore`).

mod archiver;
mod audit;
mod base;
mod context;
mod deletion;
mod jobs;
mod requests;
mod resumption;
mod retention;
mod segments;
mod waiters;

use std::sync::Arc;

use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;

use crate::protocol::RequestError;
use crate::protocol::archive::{ArchiveAnswer, ArchiveRequest};
use crate::server::node::messages::wire::PeerRecord;
use crate::settings::TargetName;
use crate::types::{Incarnation, Term};
use crate::util::task;
pub(super) use context::Archiving;
use context::Context;
use requests::Request;
use waiters::{Completion, Goal, MAX_WAITERS, Waiter, Waiters};

/// A running archiver. Dropping it stops the task, but an upload in progress still completes.
pub(super) struct ArchiverHandle {
    /// Its target, and the term in which its peer leads.
    pub(super) duty: (TargetName, Term),
    wakeup: Arc<Notify>,
    waiters: mpsc::Sender<Waiter>,
    /// That of the last [`flush`](Self::flush).
    flush: Option<Completion>,
    task: AbortHandle,
}

impl Archiving {
    /// Binds a peer to a target, in its current term.
    pub(super) fn context(
        self: &Arc<Self>,
        incarnation: Incarnation,
        record: &PeerRecord,
        (target, term): (TargetName, Term),
    ) -> Context {
        let cluster = record.genesis.cluster;
        Context { node: Arc::clone(self), incarnation, peer: record.peer.clone(), cluster, target, term }
    }
}

impl Context {
    /// Starts the archiver of a leader.
    pub(super) fn start(self) -> ArchiverHandle {
        let duty = (self.target, self.term);
        let wakeup = Arc::new(Notify::new());
        let (waiters, arriving) = mpsc::channel(MAX_WAITERS);
        let auditing = audit::run(self.clone(), waiters.clone());
        let archiving = archiver::run(self, Arc::clone(&wakeup), Waiters::new(arriving));
        let both = async {
            tokio::join!(archiving, auditing);
        };
        let task = task::spawn(both).abort_handle();
        ArchiverHandle { duty, wakeup, waiters, flush: None, task }
    }

    /// Carries out a request. Those that need an upload fail without an `archiver`.
    pub(super) fn answer(
        self,
        request: ArchiveRequest,
        archiver: Option<&ArchiverHandle>,
        wall_ms: u64,
    ) -> impl Future<Output = Result<ArchiveAnswer, RequestError>> + use<> {
        Request { context: self, archiver: archiver.map(|handle| handle.waiters.clone()), wall_ms }.answer(request)
    }
}

impl ArchiverHandle {
    /// Reports that there are new entries.
    pub(super) fn wake(&self) {
        self.wakeup.notify_one();
    }

    /// Begins to upload the applied entries, without waiting for the interval.
    pub(super) fn flush(&mut self) {
        let (waiter, completion) = Waiter::new(Goal::Entries);
        self.flush = self.waiters.try_send(waiter).ok().map(|()| completion);
    }

    /// Whether that upload has neither succeeded nor failed yet.
    pub(super) fn is_flushing(&mut self) -> bool {
        self.flush.as_mut().is_some_and(|completion| matches!(completion.try_recv(), Err(TryRecvError::Empty)))
    }
}

impl Drop for ArchiverHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}
