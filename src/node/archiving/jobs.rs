//! The slow work of an archiver: bases and deletions. One job at a time runs beside the segments, and continues when
//! one of those fails.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::archive::{Archive, Place, SealedBase, SegmentHeader};
use crate::node::archiving::base;
use crate::node::archiving::context::{Context, PANICKED, blocking};

/// The pause after a job has failed. It doubles up to the maximum, since a base that does not fit is expensive to try.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct Jobs {
    /// A deletion returns no base.
    running: JoinSet<Result<Option<SealedBase>, String>>,
    failure: Option<Failure>,
    /// A base that is uploaded, but not sealed yet.
    pub(super) unsealed: Option<SealedBase>,
    /// The boundary of the latest deletion.
    deleted_before: Place,
}

struct Failure {
    reason: String,
    at: Instant,
    pause: Duration,
}

impl Jobs {
    /// Starts the job that is due, if any. Deletion comes first, because it can make room for a base.
    pub(super) fn start(
        &mut self,
        context: &Context,
        archive: &Archive,
        &SegmentHeader { timeline, expired_before, .. }: &SegmentHeader,
        needs_base: bool,
    ) -> Result<(), String> {
        if !self.running.is_empty() || self.failure.as_ref().is_some_and(|it| it.at.elapsed() < it.pause) {
            return Ok(());
        }
        let (archive, needs_base) = (archive.clone(), needs_base && self.unsealed.is_none());
        // A failed deletion is retried only when no base is due, so that it cannot hold up bases.
        if expired_before > self.deleted_before || self.failure.is_some() && !needs_base {
            self.deleted_before = expired_before;
            let slots = Arc::clone(&context.shared()?.background_slots);
            let delete = move || archive.delete_before(expired_before).map_err(|error| error.to_string());
            self.running.spawn(async move { blocking(&slots, delete).await.map(|()| None) });
        } else if needs_base {
            let uploading = base::upload(context.clone(), archive, timeline);
            self.running.spawn(async move { uploading.await.map(Some) });
        }
        Ok(())
    }

    /// Returns when the running job has ended, or the pause after a failure has. It can be cancelled at any time.
    pub(super) async fn changed(&mut self) {
        match (self.running.join_next().await, &self.failure) {
            (Some(ended), failure) => match ended.unwrap_or_else(|_| Err(PANICKED.to_owned())) {
                Ok(base) => (self.failure, self.unsealed) = (None, base.or(self.unsealed)),
                Err(reason) => {
                    let pause = failure.as_ref().map_or(FIRST_PAUSE, |earlier| MAX_PAUSE.min(2 * earlier.pause));
                    self.failure = Some(Failure { reason, at: Instant::now(), pause });
                }
            },
            (None, Some(failure)) => sleep_until(failure.at + failure.pause).await,
            (None, None) => std::future::pending().await,
        }
    }

    /// Why the last job has failed, if it has.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.as_ref().map(|failure| failure.reason.clone())
    }
}
