//! The task that uploads a leader's log.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::archive::{Archive, Batch, Place, SealedBase, SegmentHeader, Writer};
use crate::machine::Ruling;
use crate::node::archiving::base;
use crate::node::archiving::context::{Context, PANICKED, blocking};
use crate::node::archiving::resumption::{ArchiveEnd, Resumption, resumption};
use crate::node::messages::event::Event;
use crate::node::messages::plan::{ArchivePlan, ArchiveProgress};
use crate::protocol::Reply;
use crate::raft::{Entry, LogRead, LogReadPurpose, Payload};
use crate::replica::SettledLog;
use crate::store::StoreError;
use crate::types::Index;

/// The pause between two segments of a busy cluster. A destroyed cluster loses the writes of this time, and of one
/// upload. Each segment costs two requests to an object store.
const SEGMENT_INTERVAL: Duration = Duration::from_secs(2);

/// A segment ends once its entries have this many bytes.
const SEGMENT_BYTES: usize = 4 << 20;

/// The pause after a failure. It doubles up to the maximum while failures continue.
const FIRST_RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(4);

/// The pause after a base or a deletion has failed while segments succeed. It doubles likewise, since a base that does
/// not fit is expensive to try.
const FIRST_JOB_RETRY: Duration = Duration::from_secs(1);
const MAX_JOB_RETRY: Duration = Duration::from_secs(300);

/// How often the bases of a busy cluster are listed, to find those that have expired or vanished.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(60);

/// How long a leader may take to confirm that it still leads.
const BARRIER_TIMEOUT_MS: u64 = 10_000;

/// Runs until it is aborted.
pub(super) async fn run(context: Context, wakeup: Arc<Notify>) {
    let mut health = Health { context: context.clone(), is_failing: false, pause: FIRST_RETRY };
    loop {
        let Err(error) = async { Archiver::open(context.clone()).await?.run(&wakeup, &mut health).await }.await;
        health.report(Err(error)).await;
        sleep(health.pause).await;
        health.pause = MAX_RETRY.min(2 * health.pause);
    }
}

/// Passes reports on, and logs when failures begin and end.
struct Health {
    context: Context,
    is_failing: bool,
    pause: Duration,
}

impl Health {
    async fn report(&mut self, progress: Result<ArchiveProgress, String>) {
        let (peer, error) = (&self.context.peer, progress.as_ref().map_or_else(Some, |it| it.failure.as_ref()));
        match (error, std::mem::replace(&mut self.is_failing, error.is_some())) {
            (Some(error), false) => tracing::warn!(%peer, error, "archiving has failed, and is retried"),
            (None, true) => tracing::info!(%peer, "archiving has resumed"),
            _ => {}
        }
        self.context.report(progress).await;
    }
}

/// An archiver, from the time at which it has read the end of the archive until a segment fails.
struct Archiver {
    context: Context,
    archive: Archive,
    /// `None` while a thread works with it.
    writer: Option<Writer>,
    /// The last entry that an earlier archiver has uploaded.
    inherited: Index,
    /// At most one base or deletion, which runs beside the segments.
    job: JoinSet<Result<Done, String>>,
    /// Why the last job has failed, and when the next one may begin.
    job_failure: Option<(String, Instant)>,
    job_pause: Duration,
    /// A base that is uploaded, but not sealed yet.
    unsealed: Option<SealedBase>,
    /// The boundary of the latest deletion.
    deleted_before: Place,
    next_inspection: Instant,
}

enum Done {
    Base(SealedBase),
    Deletion,
}

impl Archiver {
    async fn open(context: Context) -> Result<Self, String> {
        let opener = context.clone();
        let open = move || {
            let archive = opener.archive()?;
            let writer = Writer::open(archive.clone(), opener.cluster, opener.peer.name().to_owned());
            Ok((archive, writer.map_err(|error| error.to_string())?))
        };
        let (archive, writer) = blocking(&context.shared()?.segment_slots, open).await?;
        Ok(Self {
            context,
            archive,
            inherited: writer.latest().map_or(Index::ZERO, |latest| latest.last.index),
            writer: Some(writer),
            job: JoinSet::new(),
            job_failure: None,
            job_pause: FIRST_JOB_RETRY,
            unsealed: None,
            deleted_before: Place::default(),
            next_inspection: Instant::now(),
        })
    }

    async fn run(mut self, wakeup: &Notify, health: &mut Health) -> Result<Infallible, String> {
        self.resume().await?;
        loop {
            let next_round = Instant::now() + SEGMENT_INTERVAL;
            let plan = self.context.plan().await?;
            self.upload(&plan, health).await?;
            health.pause = FIRST_RETRY;
            self.start_job(plan.retention_ms)?;
            let retry_at = self.job_failure.as_ref().map(|(_, at)| *at).filter(|_| self.job.is_empty());
            let entries = async {
                sleep_until(next_round).await;
                wakeup.notified().await;
            };
            tokio::select! {
                Some(done) = self.job.join_next() => self.job_ended(done.unwrap_or_else(|_| Err(PANICKED.to_owned()))),
                () = sleep_until(retry_at.unwrap_or(next_round)), if retry_at.is_some() => {}
                () = entries => {}
            }
        }
    }

    /// Makes the archive end at an entry that the log continues.
    async fn resume(&mut self) -> Result<(), String> {
        let mut plan = self.context.plan().await?;
        if self.inherited > plan.log.last.index {
            // Another peer might lead by now. If not, the log has all that was committed when the archive was read.
            let (peer, timeout_ms) = (self.context.peer.name().to_owned(), BARRIER_TIMEOUT_MS);
            let reply = self.context.ask(|reply| Event::ReadBarrier { peer, timeout_ms, reply: reply.into() });
            if let Reply::Failed(error) = reply.await {
                return Err(format!("the peer cannot confirm that it leads: {error}"));
            }
            plan = self.context.plan().await?;
        }
        let ArchivePlan { log, archived, .. } = plan;
        let resume = move |context: &Context, writer: &mut Writer| {
            let (peer, end) = (&context.peer, writer.latest().map_or(Index::ZERO, |latest| latest.last.index));
            let own = read(context, end, end)?.first().map(|entry| (entry.term, entry.time_ms));
            let term = writer.header().map(|header| header.last.term);
            let resumption = resumption(writer.latest().map(|segment| ArchiveEnd { segment, term, own }), &log);
            if resumption != Resumption::Continue {
                writer.begin(log.last, log.time_ms, resumption == Resumption::Fork).map_err(|it| it.to_string())?;
            }
            if end < archived {
                tracing::warn!(%peer, %end, %archived, "the archive ends before an entry that was uploaded: it has lost \
                    objects, or the target is not the same storage on all nodes");
            }
            let next = log.last.index;
            match resumption {
                Resumption::Fork => tracing::warn!(%peer, %next, "the archive has another history: a timeline begins"),
                Resumption::Gap if end > Index::ZERO => {
                    tracing::warn!(%peer, %end, %next, "the archive has a gap: the log no longer has the entries");
                }
                Resumption::Gap | Resumption::Continue => {}
            }
            Ok(())
        };
        self.with_writer(resume).await
    }

    /// Uploads the planned entries, with the news about bases and retention.
    async fn upload(&mut self, plan: &ArchivePlan, health: &mut Health) -> Result<(), String> {
        loop {
            let is_complete = self.header().last.index >= plan.log.last.index;
            if let Some(base) = self.unsealed
                && self.writer.as_mut().is_some_and(|writer| writer.seal(base))
            {
                (self.unsealed, self.next_inspection) = (None, Instant::now());
            }
            if self.next_inspection <= Instant::now() {
                self.inspect(plan.retention_ms).await?;
            }
            if is_complete && !self.writer().has_news() {
                health.report(Ok(self.progress(Some(plan.made_ms)))).await;
                return Ok(());
            }
            let (log, inherited) = (plan.log.clone(), self.inherited);
            self.with_writer(move |context, writer| append(context, writer, &log, inherited)).await?;
            health.report(Ok(self.progress(None))).await;
        }
    }

    /// Checks that the latest base is still there, and finds out what has expired.
    async fn inspect(&mut self, retention_ms: u64) -> Result<(), String> {
        self.next_inspection = Instant::now() + INSPECTION_INTERVAL;
        let archive = self.archive.clone();
        let inspect = move |context: &Context, writer: &mut Writer| {
            let bases = archive.bases().map_err(|error| error.to_string())?;
            if let Some(base) = writer.header().and_then(|it| it.base).filter(|base| !bases.contains(&base.name)) {
                tracing::warn!(peer = %context.peer, base = %base.name, "the archive has lost its base: taking another");
                writer.forget_base();
            }
            writer.expire(&bases, retention_ms).map_err(|error| error.to_string())
        };
        self.with_writer(inspect).await
    }

    /// Deletion comes first, because it can make room for a base.
    fn start_job(&mut self, retention_ms: u64) -> Result<(), String> {
        let is_paused = self.job_failure.as_ref().is_some_and(|(_, retry_at)| *retry_at > Instant::now());
        if !self.job.is_empty() || is_paused {
            return Ok(());
        }
        let (archive, &SegmentHeader { timeline, expired_before, .. }) = (self.archive.clone(), self.header());
        if expired_before > self.deleted_before {
            self.deleted_before = expired_before;
            let slots = Arc::clone(&self.context.shared()?.background_slots);
            let delete = move || archive.delete_before(expired_before).map_err(|error| error.to_string());
            self.job.spawn(async move { blocking(&slots, delete).await.map(|()| Done::Deletion) });
        } else if self.unsealed.is_none() && self.writer().needs_base(retention_ms) {
            let uploading = base::upload(self.context.clone(), archive, timeline);
            self.job.spawn(async move { uploading.await.map(Done::Base) });
        } else if self.job_failure.is_some() {
            // A failed deletion is retried only now, so that it does not hold up bases.
            self.deleted_before = Place::default();
            self.job_failure.take_if(|_| expired_before == Place::default());
        }
        Ok(())
    }

    fn job_ended(&mut self, done: Result<Done, String>) {
        match done {
            Ok(done) => {
                (self.job_failure, self.job_pause) = (None, FIRST_JOB_RETRY);
                if let Done::Base(base) = done {
                    self.unsealed = Some(base);
                }
            }
            Err(error) => {
                self.job_failure = Some((error, Instant::now() + self.job_pause));
                self.job_pause = MAX_JOB_RETRY.min(2 * self.job_pause);
            }
        }
    }

    fn progress(&self, complete_ms: Option<u64>) -> ArchiveProgress {
        ArchiveProgress {
            latest: self.writer().latest().expect("the archive has begun"),
            base: self.header().base.map(|base| base.name.place.index),
            complete_ms,
            failure: self.job_failure.as_ref().map(|(error, _)| error.clone()),
        }
    }

    fn writer(&self) -> &Writer {
        self.writer.as_ref().expect("no thread has the writer")
    }

    fn header(&self) -> &SegmentHeader {
        self.writer().header().expect("the archive has begun")
    }

    /// Lends the writer to a blocking thread. After an error, the archiver must be dropped.
    async fn with_writer(
        &mut self,
        work: impl FnOnce(&Context, &mut Writer) -> Result<(), String> + Send + 'static,
    ) -> Result<(), String> {
        let (context, mut writer) = (self.context.clone(), self.writer.take().expect("no thread has the writer"));
        let work = move || work(&context, &mut writer).map(|()| writer);
        self.writer = Some(blocking(&self.context.shared()?.segment_slots, work).await?);
        Ok(())
    }
}

/// Uploads the next segment of the settled log, which can be empty.
fn append(context: &Context, writer: &mut Writer, log: &SettledLog, inherited: Index) -> Result<(), String> {
    let after = writer.header().map_or(Index::ZERO, |header| header.last.index);
    let entries = read(context, after.next(), log.last.index)?;
    let last = entries.last().map_or(after, |entry| entry.index);
    if last == after && after < log.last.index {
        return Err(format!("the log no longer has entry {}", after.next()));
    }
    let rulings = log.rulings.iter().filter(|(on, _)| (after.next()..=last).contains(on)).cloned().collect();
    if entries.iter().any(|entry| skips_archived(entry, inherited)) {
        writer.forget_base();
    }
    let batch = Batch { entries, rulings, chain: (last == log.last.index).then_some(log.chain) };
    let component = |digest| context.node.store.components().get(digest).map_err(|error| error.to_string());
    writer.append(batch, &component).map_err(|error| error.to_string())
}

/// Whether this is a verdict to skip an entry that an earlier leader has applied and archived. That is the outcome if a
/// majority crashes on it later, and the entries from here on then need a new base.
fn skips_archived(entry: &Entry, inherited: Index) -> bool {
    let Payload::Verdict(verdict) = &entry.payload else { return false };
    verdict.on <= inherited && matches!(Ruling::decode(&verdict.ruling), Ok(Ruling::Skip(_)))
}

/// Reads a segment's worth of entries. There are none if the log lacks the first.
fn read(context: &Context, mut from: Index, to: Index) -> Result<Vec<Entry>, String> {
    let (mut entries, mut size_bytes) = (Vec::new(), 0);
    while from <= to && size_bytes < SEGMENT_BYTES {
        let read = LogRead { purpose: LogReadPurpose::Apply, from, to, max_bytes: SEGMENT_BYTES - size_bytes };
        let mut more = match context.node.store.read(context.incarnation, &read) {
            Err(StoreError::NotInLog { .. }) => break,
            more => more.map_err(|error| format!("the log cannot be read: {error}"))?,
        };
        size_bytes += more.iter().map(Entry::size_bytes).sum::<usize>();
        from = Index(from.0 + more.len() as u64);
        entries.append(&mut more);
    }
    Ok(entries)
}
