//! Carries out administrators' requests. They read the target beside the archiver, so that they delay no segment.

use tokio::sync::mpsc;

use crate::archive::{Archive, ArchiveError, Catalog, SegmentHeader};
use crate::protocol::RequestError;
use crate::protocol::archive::{ArchiveAnswer, ArchiveRequest};
use crate::server::node::archiving::context::{Context, blocking};
use crate::server::node::archiving::retention::moments_outside;
use crate::server::node::archiving::waiters::{Goal, Waiter};

/// How often a request checks the archive, with a new base before each further check.
const MAX_CHECKS: usize = 3;

/// A request that a peer has accepted.
pub(super) struct Request {
    pub(super) context: Context,
    /// The queue of the peer's archiver, if it has one.
    pub(super) archiver: Option<mpsc::Sender<Waiter>>,
    /// The node's time, in milliseconds since the Unix epoch.
    pub(super) wall_ms: u64,
}

enum Failure {
    NotLeader,
    Target(String),
}

impl Request {
    pub(super) async fn answer(self, request: ArchiveRequest) -> Result<ArchiveAnswer, RequestError> {
        match self.carry_out(request).await {
            Ok(answer) => Ok(answer),
            Err(Failure::Target(reason)) => Ok(ArchiveAnswer::Failed(reason)),
            Err(Failure::NotLeader) => Err(RequestError::NotLeader { leader: None }),
        }
    }

    async fn carry_out(&self, request: ArchiveRequest) -> Result<ArchiveAnswer, Failure> {
        match request {
            ArchiveRequest::Flush => {
                if self.wait_for(Goal::Entries).await?.base.is_none() {
                    return Err(Failure::Target("the latest entries have no base yet".to_owned()));
                }
            }
            ArchiveRequest::Sync => self.sync(Goal::Base { broken: None }).await?,
            ArchiveRequest::Base => self.sync(Goal::NewBase).await?,
            ArchiveRequest::Probe { base } => {
                let nonce = format!("{}-{}", self.context.incarnation, self.wall_ms);
                self.with_archive(move |archive| archive.probe(base, &nonce)).await?;
            }
            ArchiveRequest::Find { .. } => return self.with_archive(find).await,
            ArchiveRequest::Expiring { retention_ms, .. } => {
                let bases = self.with_archive(Archive::bases).await?;
                return Ok(ArchiveAnswer::Expiring(moments_outside(&bases, self.wall_ms, retention_ms)));
            }
        }
        Ok(ArchiveAnswer::Done)
    }

    async fn sync(&self, mut goal: Goal) -> Result<(), Failure> {
        for _ in 0..MAX_CHECKS {
            let SegmentHeader { base, last, .. } = self.wait_for(goal).await?;
            if let Some(base) = base
                && self.with_archive(move |archive| archive.can_restore(&base, last.index)).await?
            {
                return Ok(());
            }
            goal = Goal::Base { broken: base };
        }
        Err(Failure::Target("the target loses objects right after their upload".to_owned()))
    }

    async fn wait_for(&self, goal: Goal) -> Result<SegmentHeader, Failure> {
        let (waiter, completion) = Waiter::new(goal);
        self.archiver.as_ref().ok_or(Failure::NotLeader)?.send(waiter).await.map_err(|_| Failure::NotLeader)?;
        completion.await.map_err(|_| Failure::NotLeader)?.map_err(Failure::Target)
    }

    async fn with_archive<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Archive) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, Failure> {
        let context = self.context.clone();
        let slots = &self.context.shared().map_err(Failure::Target)?.request_slots;
        let work = move || work(&context.retrying_archive()?).map_err(|error| error.to_string());
        blocking(slots, work).await.map_err(Failure::Target)
    }
}

fn find(archive: &Archive) -> Result<ArchiveAnswer, ArchiveError> {
    let oldest_ms = archive.bases()?.first().map(|base| base.time_ms);
    if oldest_ms.is_none() && Catalog::read(archive)?.segments.is_empty() {
        return Ok(ArchiveAnswer::Off);
    }
    Ok(ArchiveAnswer::Found { location: archive.location().to_string(), oldest_ms })
}
