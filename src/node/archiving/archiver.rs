//! The task that uploads a leader's log.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::archive::{Archive, Batch, SegmentHeader, Writer};
use crate::machine::Ruling;
use crate::node::archiving::context::{Context, blocking};
use crate::node::archiving::jobs::Jobs;
use crate::node::archiving::resumption::{ArchiveEnd, Resumption, resumption};
use crate::node::messages::event::Event;
use crate::node::messages::plan::{ArchivePlan, ArchiveProgress};
use crate::protocol::Reply;
use crate::raft::{Entry, LogRead, LogReadPurpose, Payload};
use crate::replica::SettledLog;
use crate::store::StoreError;
use crate::types::Index;

/// The pause between two segments of a busy cluster. A destroyed cluster loses the writes of this time, and of one
/// upload. Each segment costs three requests to an object store.
const SEGMENT_INTERVAL: Duration = Duration::from_secs(2);

/// A cluster that writes more than this per interval uploads sooner, while its entries are still in the store's cache.
const ROUND_BYTES: u64 = 3 << 20;
const MIN_SEGMENT_INTERVAL: Duration = Duration::from_millis(100);

/// A segment ends once its entries have this many bytes.
const SEGMENT_BYTES: usize = 4 << 20;

/// The log is read in steps of this many entries, because the store first locates all that it is asked for.
const READ_ENTRIES: u64 = 2_048;

/// The pause after a failure. It doubles up to the maximum while failures continue.
const FIRST_RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(4);

/// How often the bases of a busy cluster are listed, to find those that have expired or vanished.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(60);

/// How long a leader may take to confirm that it still leads.
const BARRIER_TIMEOUT_MS: u64 = 10_000;

/// Runs until it is aborted.
pub(super) async fn run(context: Context, wakeup: Arc<Notify>) {
    let mut health = Health { context: context.clone(), is_failing: false, pause: FIRST_RETRY };
    let mut jobs = Jobs::default();
    loop {
        let Err(error) =
            async { Archiver::open(context.clone(), &mut jobs).await?.run(&wakeup, &mut health).await }.await;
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
struct Archiver<'a> {
    context: Context,
    archive: Archive,
    /// `None` while a thread works with it.
    writer: Option<Writer>,
    /// The last entry that an earlier archiver has uploaded.
    inherited: Index,
    jobs: &'a mut Jobs,
    next_inspection: Instant,
}

impl<'a> Archiver<'a> {
    async fn open(context: Context, jobs: &'a mut Jobs) -> Result<Self, String> {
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
            jobs,
            next_inspection: Instant::now(),
        })
    }

    async fn run(mut self, wakeup: &Notify, health: &mut Health) -> Result<Infallible, String> {
        // Expired objects must go even if no segment fits on the target.
        self.inspect(&self.context.plan().await?).await?;
        self.resume().await?;
        let mut last_round = Instant::now();
        loop {
            let (round, bytes_before) = (Instant::now(), self.header().log_bytes);
            let plan = self.context.plan().await?;
            // Segments after lost ones would be useless. Starting over uploads those again, or takes a base.
            if !self.with_writer(|_, writer| writer.has_latest().map_err(|error| error.to_string())).await? {
                return Err("the archive no longer has the segment that was uploaded last".to_owned());
            }
            self.upload(&plan, health).await?;
            health.pause = FIRST_RETRY;
            let (header, needs_base) = (self.header().clone(), self.writer().needs_base(plan.retention_ms));
            self.jobs.start(&self.context, &self.archive, &header, needs_base)?;
            let since = round - std::mem::replace(&mut last_round, round);
            let next_round = round + interval(since, header.log_bytes.saturating_sub(bytes_before));
            let entries = async {
                sleep_until(next_round).await;
                wakeup.notified().await;
            };
            tokio::select! {
                () = self.jobs.changed() => {}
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
            Ok(resumption)
        };
        if self.with_writer(resume).await? != Resumption::Continue {
            // A base from before is of no use for the entries from here on.
            *self.jobs = Jobs::default();
        }
        Ok(())
    }

    /// Uploads the planned entries, with the news about bases and retention.
    async fn upload(&mut self, plan: &ArchivePlan, health: &mut Health) -> Result<(), String> {
        let mut has_appended = false;
        loop {
            let writer = self.writer.as_mut().expect("no thread has the writer");
            if self.jobs.unsealed.take_if(|base| writer.seal(*base)).is_some() || self.next_inspection <= Instant::now()
            {
                self.inspect(plan).await?;
            }
            let is_complete = self.header().last.index >= plan.log.last.index;
            // Only an upload shows that an earlier failure is over.
            if is_complete || has_appended {
                health.report(Ok(self.progress(is_complete.then_some(plan.made_ms)))).await;
            }
            if is_complete {
                return Ok(());
            }
            let (log, inherited) = (plan.log.clone(), self.inherited);
            self.with_writer(move |context, writer| append(context, writer, &log, inherited)).await?;
            has_appended = true;
        }
    }

    /// Checks that the latest base is still there, and records what is sealed and what has expired. The retention counts
    /// back from the time of the log, so a node's wrong clock deletes nothing.
    async fn inspect(&mut self, plan: &ArchivePlan) -> Result<(), String> {
        self.next_inspection = Instant::now() + INSPECTION_INTERVAL;
        let (archive, oldest_ms) = (self.archive.clone(), plan.log.time_ms.saturating_sub(plan.retention_ms));
        let inspect = move |context: &Context, writer: &mut Writer| {
            let bases = archive.bases().map_err(|error| error.to_string())?;
            if let Some(base) = writer.header().and_then(|it| it.base).filter(|base| !bases.contains(&base.name)) {
                tracing::warn!(peer = %context.peer, base = %base.name, "the archive has lost its base: taking another");
                writer.forget_base();
            }
            writer.expire(&bases, oldest_ms).and_then(|()| writer.record()).map_err(|error| error.to_string())
        };
        self.with_writer(inspect).await
    }

    fn progress(&self, complete_ms: Option<u64>) -> ArchiveProgress {
        ArchiveProgress {
            latest: self.writer().latest().expect("the archive has begun"),
            base: self.header().base.map(|base| base.name.place.index),
            complete_ms,
            failure: self.jobs.failure(),
        }
    }

    fn writer(&self) -> &Writer {
        self.writer.as_ref().expect("no thread has the writer")
    }

    fn header(&self) -> &SegmentHeader {
        self.writer().header().expect("the archive has begun")
    }

    /// Lends the writer to a blocking thread. After an error, the archiver must be dropped.
    async fn with_writer<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Context, &mut Writer) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let (context, mut writer) = (self.context.clone(), self.writer.take().expect("no thread has the writer"));
        let work = move || work(&context, &mut writer).map(|result| (writer, result));
        let (writer, result) = blocking(&self.context.shared()?.segment_slots, work).await?;
        self.writer = Some(writer);
        Ok(result)
    }
}

/// The time until the next round, if this one had the `size_bytes` that were written during `since`.
fn interval(since: Duration, size_bytes: u64) -> Duration {
    let filling_ms = (since.as_millis() as u64).saturating_mul(ROUND_BYTES).checked_div(size_bytes).unwrap_or(u64::MAX);
    Duration::from_millis(filling_ms).clamp(MIN_SEGMENT_INTERVAL, SEGMENT_INTERVAL)
}

/// Uploads the next segment of the settled log.
fn append(context: &Context, writer: &mut Writer, log: &SettledLog, inherited: Index) -> Result<(), String> {
    let after = writer.header().map_or(Index::ZERO, |header| header.last.index);
    let entries = read(context, after.next(), log.last.index)?;
    let last = entries.last().map_or(after, |entry| entry.index);
    if last == after {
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
        let to = to.min(Index(from.0 + READ_ENTRIES - 1));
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
