//! The task that uploads a leader's log.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::archive::{Archive, BaseName, SegmentHeader, Writer};
use crate::protocol::Reply;
use crate::server::node::archiving::context::{Context, blocking};
use crate::server::node::archiving::jobs::Jobs;
use crate::server::node::archiving::resumption::{ArchiveEnd, Resumption, resumption};
use crate::server::node::archiving::retention::Retention;
use crate::server::node::archiving::segments::{append, read};
use crate::server::node::archiving::waiters::Waiters;
use crate::server::node::messages::event::{ClientEvent, HostRead};
use crate::server::node::messages::plan::{ArchivePlan, ArchiveProgress};
use crate::types::Index;

/// How often the new entries are measured during a long interval, so that a burst of writes does not wait for its end.
const BACKLOG_INTERVAL: Duration = Duration::from_secs(2);

/// A cluster that writes more than this per interval uploads sooner, while its entries are still in the store's cache.
const ROUND_BYTES: u64 = 3 << 20;
const MIN_SEGMENT_INTERVAL: Duration = Duration::from_millis(100);

/// The pause after a failure. It doubles up to the maximum while failures continue.
const FIRST_RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(4);

/// How often the bases of a busy cluster are listed, to find those that have expired or vanished.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(60);

/// How long a leader may take to confirm that it still leads.
const BARRIER_TIMEOUT_MS: u64 = 10_000;

/// Runs until it is aborted.
pub(super) async fn run(context: Context, wakeup: Arc<Notify>, waiters: Waiters) {
    let health = Health { context: context.clone(), is_failing: false, warning_count: 0, pause: FIRST_RETRY };
    let mut state = State { health, jobs: Jobs::default(), waiters, retention: Retention::default() };
    loop {
        let Err(error) = async { Archiver::open(context.clone(), &mut state).await?.run(&wakeup).await }.await;
        state.health.report(Err(error.clone())).await;
        state.waiters.fail(&error);

        tokio::select! {
            () = sleep(state.health.pause) => {}
            waiter = state.waiters.arrival() => state.waiters.admit(waiter, &mut state.jobs),
        }
        state.health.pause = MAX_RETRY.min(2 * state.health.pause);
    }
}

/// What outlasts a failure.
struct State {
    health: Health,
    jobs: Jobs,
    waiters: Waiters,
    retention: Retention,
}

/// Passes reports on, and logs when failures begin and end.
struct Health {
    context: Context,
    is_failing: bool,
    warning_count: usize,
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
        if let Ok(ArchiveProgress { warnings, .. }) = &progress
            && std::mem::replace(&mut self.warning_count, warnings.len()) < warnings.len()
        {
            warnings.iter().for_each(|warning| tracing::warn!(%peer, warning, "the archive needs attention"));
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
    state: &'a mut State,
    next_inspection: Instant,
    /// As of the last inspection.
    retention_warning: Option<String>,
}

impl<'a> Archiver<'a> {
    async fn open(context: Context, state: &'a mut State) -> Result<Self, String> {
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
            state,
            next_inspection: Instant::now(),
            retention_warning: None,
        })
    }

    async fn run(mut self, wakeup: &Notify) -> Result<Infallible, String> {
        // Expired objects must go even if no segment fits on the target.
        let plan = self.plan().await?;
        self.inspect(&plan).await?;
        self.resume().await?;

        let mut last_round = Instant::now();
        loop {
            let round = Instant::now();
            let bytes_before = self.header().log_bytes;
            let plan = self.plan().await?;
            self.round(&plan).await?;

            let since = round - std::mem::replace(&mut last_round, round);
            let size_bytes = self.header().log_bytes.saturating_sub(bytes_before);
            self.pause(&plan, round + interval(since, size_bytes, plan.interval_ms), wakeup).await?;
        }
    }

    /// Asks for a plan, and follows its retention.
    async fn plan(&mut self) -> Result<ArchivePlan, String> {
        let plan = self.context.plan().await?;
        if self.state.retention.update(plan.retention_ms, Instant::now()) {
            self.next_inspection = Instant::now();
        }
        Ok(plan)
    }

    /// Uploads what is due, answers those who wait for it, and starts the next job.
    async fn round(&mut self, plan: &ArchivePlan) -> Result<(), String> {
        // Segments after lost ones would be useless. Starting over uploads those again, or takes a base.
        if !self.with_writer(|_, writer| writer.has_latest().map_err(|error| error.to_string())).await? {
            return Err("the archive no longer has the segment that was uploaded last".to_owned());
        }
        if self.header().base.is_some_and(|base| self.state.waiters.rejects(base)) {
            tracing::warn!(peer = %self.context.peer, "the archive has lost objects that a restore needs: taking a base");
            self.writer.as_mut().expect("no thread has the writer").forget_base();
        }
        if self.state.jobs.has_unconfirmed() {
            let bases = self.bases().await?;
            self.state.jobs.confirm(&bases);
        }
        self.upload(plan).await?;
        self.state.health.pause = FIRST_RETRY;

        // These might be the cluster's last entries, and only the head can reveal the loss of the last segment.
        let header = self.header().clone();
        if self.state.waiters.any_done(&header, &self.state.jobs)
            && let Some(due) = self.writer().head_due(true)
        {
            sleep_until(due.into()).await;
            self.write_head().await?;
        }
        self.state.waiters.complete(&header, &self.state.jobs);

        let needs_base = self.writer().needs_base(plan.retention_ms);
        self.state.jobs.start(&self.context, &self.archive, &header, needs_base)
    }

    /// Returns when there is work for another round. New entries wait until `next_round`.
    async fn pause(&mut self, plan: &ArchivePlan, next_round: Instant, wakeup: &Notify) -> Result<(), String> {
        let mut measured = self.header().last.index;
        let mut backlog_bytes = 0;
        while backlog_bytes < ROUND_BYTES {
            let entries = async {
                sleep_until(next_round).await;
                wakeup.notified().await;
            };
            let head_due = self.writer().head_due(false).map(Instant::from);
            let measurement = Some(Instant::now() + BACKLOG_INTERVAL).filter(|at| *at < next_round);
            tokio::select! {
                () = entries => break,
                () = self.state.jobs.changed() => break,
                () = until(self.state.retention.shortens_at) => break,
                waiter = self.state.waiters.arrival() => {
                    self.state.waiters.admit(waiter, &mut self.state.jobs);
                    break;
                }
                () = until(head_due) => self.write_head().await?,
                () = until(measurement) => {
                    let now = self.context.plan().await?;
                    if (now.interval_ms, now.retention_ms) != (plan.interval_ms, plan.retention_ms) {
                        break;
                    }
                    backlog_bytes += self.log_bytes(measured.next(), now.needed).await?;
                    measured = measured.max(now.needed);
                }
            }
        }
        Ok(())
    }

    /// The size of some entries of the log, up to that of a segment.
    async fn log_bytes(&mut self, from: Index, to: Index) -> Result<u64, String> {
        if from > to {
            return Ok(0);
        }
        self.with_writer(move |context, _| Ok(read(context, from, to)?.iter().map(|it| it.size_bytes() as u64).sum()))
            .await
    }

    /// Makes the archive end at an entry that the log continues.
    async fn resume(&mut self) -> Result<(), String> {
        let mut plan = self.context.plan().await?;
        if self.inherited > plan.log.last.index {
            // Another peer might lead by now. If not, the log has all that was committed when the archive was read.
            let (peer, timeout_ms) = (self.context.peer.name().to_owned(), BARRIER_TIMEOUT_MS);
            let reply = self.context.ask(|reply| ClientEvent::Read {
                peer,
                client: None,
                read: HostRead::Barrier,
                timeout_ms,
                reply: reply.into(),
            });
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
            self.state.jobs = Jobs::default();
        }
        Ok(())
    }

    /// Uploads the planned entries, with the news about bases and retention.
    async fn upload(&mut self, plan: &ArchivePlan) -> Result<(), String> {
        let needs_all = !self.state.waiters.is_empty() || self.state.jobs.unsealed.is_some();
        let needed = if needs_all { plan.log.last.index } else { plan.needed.min(plan.log.last.index) };
        let mut has_appended = false;
        loop {
            let writer = self.writer.as_mut().expect("no thread has the writer");
            if self.state.jobs.unsealed.take_if(|it| writer.seal(it.base, it.snapshot)).is_some()
                || self.next_inspection <= Instant::now()
            {
                self.inspect(plan).await?;
            }
            let is_complete = self.header().last.index >= needed;
            // Only an upload shows that an earlier failure is over.
            if is_complete || has_appended {
                self.report(is_complete.then_some(plan.made_ms)).await;
            }
            if is_complete {
                return Ok(());
            }
            let (log, inherited) = (plan.log.clone(), self.inherited);
            self.with_writer(move |context, writer| append(context, writer, &log, inherited)).await?;
            has_appended = true;
        }
    }

    /// Checks that the latest base is still there, and records what is sealed and what has expired.
    async fn inspect(&mut self, plan: &ArchivePlan) -> Result<(), String> {
        self.next_inspection = Instant::now() + INSPECTION_INTERVAL;
        let bases = self.bases().await?;
        // Either can be far ahead: a wrong clock, or the log after the clock was corrected.
        let now_ms = plan.log.time_ms.min(plan.wall_ms);
        if !self.state.retention.has_begun {
            let bases = bases.clone();
            let retention_ms = plan.retention_ms;
            let would_expire = move |_: &Context, writer: &mut Writer| {
                writer.would_expire(&bases, now_ms, retention_ms).map_err(|error| error.to_string())
            };
            let has_backlog = self.with_writer(would_expire).await?;
            self.state.retention.begin(has_backlog, Instant::now());
        }
        self.retention_warning = self.state.retention.warning(&bases, plan.wall_ms);

        let retention_ms = self.state.retention.effective_ms;
        let inspect = move |context: &Context, writer: &mut Writer| {
            if let Some(base) = writer.header().and_then(|it| it.base).filter(|base| !bases.contains(&base.name)) {
                tracing::warn!(peer = %context.peer, base = %base.name, "the archive has lost its base: taking another");
                writer.forget_base();
            }
            writer
                .expire(&bases, now_ms, retention_ms)
                .and_then(|()| writer.record())
                .map_err(|error| error.to_string())
        };
        self.with_writer(inspect).await
    }

    async fn bases(&mut self) -> Result<Vec<BaseName>, String> {
        let archive = self.archive.clone();
        self.with_writer(move |_, _| archive.bases().map_err(|error| error.to_string())).await
    }

    async fn write_head(&mut self) -> Result<(), String> {
        let write = |_: &Context, writer: &mut Writer| {
            writer.write_head();
            Ok(())
        };
        self.with_writer(write).await?;
        self.report(None).await;
        Ok(())
    }

    async fn report(&mut self, complete_ms: Option<u64>) {
        let head_warning = self.writer().head_failure().map(|error| {
            format!("{error}; entries are still archived, but a loss of the newest segments would go unnoticed")
        });
        let progress = ArchiveProgress {
            latest: self.writer().latest().expect("the archive has begun"),
            base: self.header().base.map(|base| base.name.place.index),
            complete_ms,
            failure: self.state.jobs.failure(),
            warnings: head_warning.into_iter().chain(self.retention_warning.clone()).collect(),
        };
        self.state.health.report(Ok(progress)).await;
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
fn interval(since: Duration, size_bytes: u64, setting_ms: u64) -> Duration {
    let filling_ms = (since.as_millis() as u64).saturating_mul(ROUND_BYTES).checked_div(size_bytes).unwrap_or(u64::MAX);
    Duration::from_millis(filling_ms.min(setting_ms)).max(MIN_SEGMENT_INTERVAL)
}

/// Sleeps until a time, if there is one.
async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
