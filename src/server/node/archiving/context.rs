//! What the archivers of a node share, and how they reach the event loop.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::archive::{Archive, Location, Target};
use crate::server::config::settings::TargetLocations;
use crate::server::node::messages::event::{ArchiveEvent, CoordinatorEvent, Event};
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::node::messages::plan::{ArchivePlan, ArchiveProgress};
use crate::server::workers::priority::lower_priority;
use crate::settings::TargetName;
use crate::store::Store;
use crate::types::{ClusterId, Incarnation, PeerId, Term};

/// How many threads work with one target at a time, for segments, jobs, requests and audits. Each can hold segments or
/// a part of a base in memory. A target that hangs blocks no more than these, and delays no other target.
const MAX_SEGMENT_THREADS: usize = 16;
const MAX_BACKGROUND_THREADS: usize = 2;
const MAX_REQUEST_THREADS: usize = 2;
const MAX_AUDIT_THREADS: usize = 1;

/// An archiver that starts, or starts over after a failure, reads the credentials again if they are older than this.
const REOPEN_AFTER: Duration = Duration::from_secs(10);

/// A request for a segment is retried only briefly. The archiver then reports the failure, and starts over.
pub(super) const MAX_SEGMENT_RETRIES: usize = 3;

/// The archive targets of a node.
pub(in crate::server::node) struct Archiving {
    pub(super) targets: BTreeMap<TargetName, SharedTarget>,
    pub(super) store: Store,
    pub(super) min_free_bytes: u64,
    events: LoopHandle,
}

pub(super) struct SharedTarget {
    pub(super) location: Location,
    /// The archivers that start at about the same time share its connections.
    opened: Mutex<Option<(Target, Instant)>>,
    pub(super) segment_slots: Arc<Semaphore>,
    pub(super) background_slots: Arc<Semaphore>,
    pub(super) request_slots: Arc<Semaphore>,
    pub(super) audit_slots: Arc<Semaphore>,
}

/// What one archiver or request works for.
#[derive(Clone)]
pub(in crate::server::node) struct Context {
    pub(super) node: Arc<Archiving>,
    pub(super) incarnation: Incarnation,
    pub(super) peer: PeerId,
    pub(super) cluster: ClusterId,
    pub(super) target: TargetName,
    pub(super) term: Term,
}

impl Archiving {
    pub(in crate::server::node) fn new(
        targets: TargetLocations,
        store: Store,
        min_free_bytes: u64,
        events: LoopHandle,
    ) -> Arc<Self> {
        let shared = |location| SharedTarget {
            location,
            opened: Mutex::default(),
            segment_slots: Arc::new(Semaphore::new(MAX_SEGMENT_THREADS)),
            background_slots: Arc::new(Semaphore::new(MAX_BACKGROUND_THREADS)),
            request_slots: Arc::new(Semaphore::new(MAX_REQUEST_THREADS)),
            audit_slots: Arc::new(Semaphore::new(MAX_AUDIT_THREADS)),
        };
        let targets = targets.into_iter().map(|(name, location)| (name, shared(location))).collect();
        Arc::new(Self { targets, store, min_free_bytes, events })
    }

    /// The locations of all targets, by name.
    pub(in crate::server::node) fn locations(&self) -> BTreeMap<String, String> {
        self.targets.iter().map(|(name, target)| (name.to_string(), target.location.to_string())).collect()
    }

    /// The location of a cluster's archive, if this node has the target.
    pub(in crate::server::node) fn location(&self, target: TargetName, cluster: ClusterId) -> Option<String> {
        Some(self.targets.get(&target)?.location.join(&cluster.to_string()).to_string())
    }
}

impl Context {
    pub(super) fn shared(&self) -> Result<&SharedTarget, String> {
        let (node, target) = (self.peer.node(), self.target);
        let missing = || format!("node {node} has no target '{target}': add it to the node's archive_targets");
        self.node.targets.get(&target).ok_or_else(missing)
    }

    /// The cluster's archive, for segments. Blocks on the file system.
    pub(super) fn archive(&self) -> Result<Archive, String> {
        let SharedTarget { location, opened, .. } = self.shared()?;
        let mut opened = opened.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = match opened.take().filter(|(_, at)| at.elapsed() < REOPEN_AFTER) {
            Some(recent) => recent,
            None => (
                Target::with_max_retries(location, MAX_SEGMENT_RETRIES).map_err(|error| error.to_string())?,
                Instant::now(),
            ),
        };
        Ok(Archive::of(&opened.insert(recent).0, self.cluster))
    }

    /// Like [`archive`](Self::archive), for work that should survive a brief outage.
    pub(super) fn retrying_archive(&self) -> Result<Archive, String> {
        let target = Target::open(&self.shared()?.location).map_err(|error| error.to_string())?;
        Ok(Archive::of(&target, self.cluster))
    }

    /// Sends the event loop a request, and waits for the reply. If there is none, this archiver is about to be stopped.
    pub(super) async fn ask<T, E: Into<Event>>(&self, request: impl FnOnce(oneshot::Sender<T>) -> E) -> T {
        match self.node.events.ask(request).await {
            Ok(answer) => answer,
            Err(_) => std::future::pending().await,
        }
    }

    pub(super) async fn plan(&self) -> Result<ArchivePlan, String> {
        let (peer, term) = (self.incarnation, self.term);
        self.ask(|reply| CoordinatorEvent::Archive(Box::new(ArchiveEvent::Plan { peer, term, reply }))).await
    }

    pub(super) async fn report(&self, progress: Result<ArchiveProgress, String>) {
        let event = ArchiveEvent::Progress { peer: self.incarnation, term: self.term, progress };
        // Sending only fails if the event loop has ended.
        let _ = self.node.events.send(CoordinatorEvent::Archive(Box::new(event))).await;
    }
}

/// Runs blocking work once there is a slot for it.
pub(super) async fn blocking<T: Send + 'static>(
    slots: &Arc<Semaphore>,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let slot = Arc::clone(slots).acquire_owned().await.expect("the semaphore is never closed");
    in_background(slot, work).await
}

/// Runs blocking work on a thread of low priority, which holds the slot until the work has ended.
pub(super) async fn in_background<T: Send + 'static>(
    slot: OwnedSemaphorePermit,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (done, result) = oneshot::channel();
    // A thread of a pool could not get its priority back.
    let spawned = std::thread::Builder::new().name("zraft-archive".to_owned()).spawn(move || {
        lower_priority();
        let _ = done.send(work());
        drop(slot);
    });
    spawned.map_err(|error| format!("the system refused a thread: {error}"))?;
    result.await.unwrap_or_else(|_| Err(PANICKED.to_owned()))
}

pub(super) const PANICKED: &str = "archiving has panicked: this is a bug in zraft";
