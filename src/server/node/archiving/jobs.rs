//! The slow work of an archiver: bases and deletions. One job at a time runs beside the segments, and continues when
//! one of those fails.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::archive::{Archive, BaseName, FailedBase, Place, SealedBase, SegmentHeader};
use crate::server::node::archiving::base::{self, UploadedBase};
use crate::server::node::archiving::context::{Context, PANICKED, blocking};
use crate::types::Index;
use crate::util::task;

/// The pause after a job has failed. It doubles up to the maximum, since a base that does not fit is expensive to try.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(120);

/// The pause before another look for an awaited snapshot doubles up to this. A lossy backend might never take one.
const MAX_SNAPSHOT_PAUSE: Duration = Duration::from_secs(3_600);

/// How many bases with an unknown outcome are looked for.
const MAX_UNCONFIRMED: usize = 8;

#[derive(Default)]
pub(super) struct Jobs {
    /// A deletion returns no base. Nor does an upload that is too early for the awaited snapshot.
    running: JoinSet<Result<Option<UploadedBase>, FailedBase>>,
    /// Whether the running job, or else the last one, uploads a base.
    is_base: bool,
    /// Whether an operator has asked for a base, or one has failed, and no upload has begun since.
    is_base_requested: bool,
    failure: Option<Failure>,
    /// A base that is uploaded, but not sealed yet.
    pub(super) unsealed: Option<UploadedBase>,
    /// The bases whose last step has failed, newest first. A store can complete them after all.
    unconfirmed: Vec<SealedBase>,
    /// The boundary of the latest deletion.
    deleted_before: Place,
    /// Until when the look for the awaited snapshot is paused, and the length of the last pause.
    snapshot_paused_until: Option<Instant>,
    snapshot_pause: Duration,
}

struct Failure {
    reason: String,
    at: Instant,
    pause: Duration,
}

impl Jobs {
    /// Starts the job that is due, if any. Deletion comes first, because it can make room for a base. If the archive
    /// awaits a snapshot, a base is due once the peer has taken that.
    pub(super) fn start(
        &mut self,
        context: &Context,
        archive: &Archive,
        header: &SegmentHeader,
        needs_base: bool,
    ) -> Result<(), String> {
        let &SegmentHeader { timeline, expired_before, .. } = header;
        self.snapshot_paused_until.take_if(|until| *until <= Instant::now());
        if !self.running.is_empty() || self.failure.as_ref().is_some_and(|it| it.at.elapsed() < it.pause) {
            return Ok(());
        }
        let archive = archive.clone();
        let needs_base = (needs_base || self.is_base_requested) && self.unsealed.is_none();
        // A failed deletion is retried only when no base is due, so that it cannot hold up bases.
        if expired_before > self.deleted_before || self.failure.is_some() && !needs_base {
            self.deleted_before = expired_before;
            self.is_base = false;
            let slots = Arc::clone(&context.shared()?.background_slots);
            let delete = move || archive.delete_before(expired_before).map_err(|error| error.to_string());
            self.running.spawn(task::boxed(async move {
                blocking(&slots, delete).await.map(|()| None).map_err(FailedBase::from)
            }));
        } else if needs_base {
            self.start_base(context, timeline, Index::ZERO);
        } else if let Some(awaited) = header.notes.awaited_snapshot
            && self.snapshot_paused_until.is_none()
            && self.unsealed.is_none()
        {
            self.start_base(context, timeline, awaited);
        }
        Ok(())
    }

    fn start_base(&mut self, context: &Context, timeline: u64, min_snapshot: Index) {
        self.is_base = true;
        self.is_base_requested = false;
        self.running.spawn(task::boxed(base::upload(context.clone(), timeline, min_snapshot)));
    }

    /// Returns when the running job has ended, or a pause has. It can be cancelled at any time.
    pub(super) async fn changed(&mut self) {
        match (self.running.join_next().await, &self.failure) {
            (Some(ended), _) => self.ended(ended.unwrap_or_else(|_| Err(PANICKED.to_owned().into()))),
            (None, Some(failure)) => sleep_until(failure.at + failure.pause).await,
            (None, None) => match self.snapshot_paused_until {
                Some(until) => sleep_until(until).await,
                None => std::future::pending().await,
            },
        }
    }

    fn ended(&mut self, result: Result<Option<UploadedBase>, FailedBase>) {
        match result {
            Ok(None) if self.is_base => {
                self.snapshot_pause = (2 * self.snapshot_pause).clamp(FIRST_PAUSE, MAX_SNAPSHOT_PAUSE);
                self.snapshot_paused_until = Some(Instant::now() + self.snapshot_pause);
            }
            Ok(None) => self.failure = None,
            Ok(Some(base)) => {
                self.failure = None;
                self.unsealed = Some(base);
                self.unconfirmed.clear();
            }
            Err(FailedBase { reason, unconfirmed }) => {
                let pause = self.failure.as_ref().map_or(FIRST_PAUSE, |earlier| MAX_PAUSE.min(2 * earlier.pause));
                self.failure = Some(Failure { reason, at: Instant::now(), pause });
                self.is_base_requested |= self.is_base;
                self.unconfirmed.splice(..0, unconfirmed);
                self.unconfirmed.truncate(MAX_UNCONFIRMED);
            }
        }
    }

    /// Whether [`confirm`](Self::confirm) could save another upload.
    pub(super) fn has_unconfirmed(&self) -> bool {
        self.running.is_empty() && !self.unconfirmed.is_empty()
    }

    /// Takes a failed upload as a success if the target lists its base.
    pub(super) fn confirm(&mut self, listed: &[BaseName]) {
        if let Some(base) = self.unconfirmed.iter().find(|base| listed.contains(&base.name)).copied() {
            self.is_base_requested = false;
            self.ended(Ok(Some(UploadedBase { base, snapshot: Index::ZERO })));
        }
    }

    /// Asks for a base that begins after this call.
    pub(super) fn request_base(&mut self) {
        self.is_base_requested = true;
        self.unconfirmed.clear();
    }

    /// Shortens the pause after a failure, because a client waits.
    pub(super) fn hurry(&mut self) {
        if let Some(failure) = &mut self.failure {
            failure.pause = FIRST_PAUSE;
        }
    }

    /// Whether a base is yet to be uploaded or sealed.
    pub(super) fn has_pending_base(&self) -> bool {
        self.is_base_requested || self.unsealed.is_some() || self.is_base && !self.running.is_empty()
    }

    /// Why the last base has failed, unless another attempt is running.
    pub(super) fn base_failure(&self) -> Option<String> {
        self.failure().filter(|_| self.is_base && self.running.is_empty())
    }

    /// Why the last job has failed, if it has.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.as_ref().map(|failure| failure.reason.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Digest;

    #[test]
    fn a_base_that_appears_after_its_failure_is_not_uploaded_again() {
        let [first, second] = [1, 2].map(|made_ms| {
            let name = BaseName { place: Place::default(), time_ms: 0, made_ms };
            SealedBase { name, digest: Digest::default(), size_bytes: 0 }
        });
        let mut jobs = Jobs { is_base: true, ..Jobs::default() };
        for base in [first, second] {
            jobs.ended(Err(FailedBase { reason: "timeout".to_owned(), unconfirmed: Some(base) }));
            jobs.confirm(&[]);
            assert!(jobs.has_unconfirmed() && jobs.base_failure().is_some());
        }

        jobs.confirm(&[first.name]);
        assert_eq!((jobs.unsealed.take().map(|it| it.base), jobs.failure()), (Some(first), None));
        assert!(!jobs.has_pending_base() && !jobs.has_unconfirmed());
    }
}
