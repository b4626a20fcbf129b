//! Pushes streams to endpoints. Each push has a task, which carries out what its [`Pusher`] decides.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::backoff::{Failed, Now, random};
use super::endpoint::{Slot, failure_of};
use super::leader::Leader;
use super::message::Message;
use super::pusher::{Action, Outcome, Pusher};
use crate::machine::{Caller, EventPosition, OutsideCommand, Push};
use crate::protocol::{BlockingEvent, Cursor, HttpRequest, HttpResponse, Page, PushInfo, ReadEvents, Start};
use crate::types::Index;
use crate::util::task;

/// The pause after the machine could not be read.
const READ_PAUSE: Duration = Duration::from_millis(500);

/// With this status, a receiver asks for no further messages.
const GONE: u16 = 410;

/// The pushes of one cluster.
pub(crate) struct Pushes {
    leader: Arc<Leader>,
    /// `None` once the sender has stopped.
    running: Mutex<Option<BTreeMap<String, Running>>>,
}

/// The numbers of pushes that deliver nothing.
#[derive(Default)]
pub(super) struct PushCounts {
    pub(super) failing: u64,
    pub(super) stopped: u64,
}

/// A push with its task, which ends when this is dropped.
struct Running {
    driver: Arc<Driver>,
    task: AbortHandle,
}

struct Driver {
    leader: Arc<Leader>,
    name: String,
    /// As it was when the task began.
    push: Push,
    pusher: Mutex<Pusher>,
    /// Wakes the task when another one has changed the pusher.
    changed: Notify,
}

impl Pushes {
    pub(super) fn new(leader: Arc<Leader>) -> Self {
        Self { leader, running: Mutex::new(Some(BTreeMap::new())) }
    }

    /// Runs exactly these pushes.
    pub(super) fn update(&self, pushes: BTreeMap<String, Push>) {
        let Some(running) = &mut *self.running() else { return };
        running.retain(|name, it| pushes.get(name).is_some_and(|push| push.set_at == it.driver.push.set_at));
        for (name, push) in pushes {
            running.entry(name.clone()).or_insert_with(|| Running::start(Arc::clone(&self.leader), name, push));
        }
    }

    /// Stops all pushes, and commits their last progress. Otherwise retention could overtake what they have delivered.
    pub(super) async fn pause(&self) {
        let mut commands = Vec::new();
        for (_, Running { driver, task }) in self.running().iter().flatten() {
            task.abort();
            if let Some(through) = driver.pusher().pause() {
                commands.push(driver.progress(through));
            }
        }
        for command in commands {
            self.leader.commit(command).await;
        }

        // Until now, a listing needed them, because their stored cursors can have expired.
        self.update(BTreeMap::new());
    }

    /// Begins no further attempt. Returns whether a response or a commit is outstanding.
    pub(super) fn wind_down(&self) -> bool {
        let mut is_busy = false;
        for driver in self.drivers() {
            is_busy |= driver.pusher().wind_down();
            driver.changed.notify_one();
        }
        is_busy
    }

    pub(super) fn close(&self) {
        *self.running() = None;
    }

    pub(super) fn counts(&self) -> PushCounts {
        let mut counts = PushCounts::default();
        for (_, running) in self.running().iter().flatten() {
            let pusher = running.driver.pusher();
            counts.failing += u64::from(pusher.is_failing());
            counts.stopped += u64::from(pusher.stopped().is_some());
        }
        counts
    }

    /// Returns whether the push was waiting.
    pub(super) fn retry(&self, name: &str) -> bool {
        let Some(driver) = self.find(name) else { return false };
        self.leader.endpoints.end_pauses(&self.leader.name, &driver.push.endpoint);
        let was_waiting = driver.pusher().retry();
        driver.changed.notify_one();
        was_waiting
    }

    /// Adds what only the pusher knows.
    pub(super) fn describe(&self, info: &mut PushInfo) {
        if let Some(driver) = self.find(&info.name) {
            driver.pusher().describe(info);
        }
    }

    pub(crate) fn blocking_events(&self) -> Vec<BlockingEvent> {
        self.drivers().iter().filter_map(|driver| driver.blocking_event()).collect()
    }

    /// The command that skips the event with this ID, if that blocks the push.
    pub(crate) fn skip_command(&self, name: &str, id: &str) -> Option<OutsideCommand> {
        let driver = self.find(name)?;
        let BlockingEvent { push, index, position, .. } = driver.blocking_event().filter(|event| event.id == id)?;
        Some(OutsideCommand::Skip { name: push, set_at: driver.push.set_at, index, position })
    }

    /// The [`Push::set_at`] of a running push, and the first event that it has yet to deliver.
    pub(crate) fn position(&self, name: &str) -> Option<(Index, EventPosition)> {
        self.find(name).map(|driver| (driver.push.set_at, driver.pusher().next_event()))
    }

    fn drivers(&self) -> Vec<Arc<Driver>> {
        self.running().iter().flatten().map(|(_, running)| Arc::clone(&running.driver)).collect()
    }

    fn find(&self, name: &str) -> Option<Arc<Driver>> {
        Some(Arc::clone(&self.running().as_ref()?.get(name)?.driver))
    }

    fn running(&self) -> MutexGuard<'_, Option<BTreeMap<String, Running>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Running {
    fn start(leader: Arc<Leader>, name: String, push: Push) -> Self {
        let pusher = Mutex::new(Pusher::new(&push, Instant::now()));
        let driver = Arc::new(Driver { leader, name, push, pusher, changed: Notify::new() });
        Self { task: task::spawn(Arc::clone(&driver).run()).abort_handle(), driver }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Driver {
    /// Carries out the pusher's actions. Never returns.
    async fn run(self: Arc<Self>) {
        let mut actions = FuturesUnordered::new();
        loop {
            let now = Instant::now();
            while let Some(action) = self.pusher().poll(now) {
                actions.push(self.perform(action));
            }

            let wake_at = self.pusher().wake_at();
            tokio::select! {
                Some(ended) = actions.next() => {
                    if let Some(outcome) = ended {
                        self.pusher().handle(outcome, Now::read(), random());
                    }
                }
                () = self.changed.notified() => {}
                () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
            }
        }
    }

    async fn perform(&self, action: Action) -> Option<Outcome> {
        match action {
            Action::Read { after, wait_ms } => Some(self.read(after, wait_ms).await),
            Action::Send(message) => Some(self.send(&message).await),
            Action::Commit(through) => {
                self.leader.commit(self.progress(through)).await;
                Some(Outcome::Committed)
            }
            Action::Report(reason) => {
                tracing::error!(cluster = self.leader.name, push = self.name, reason, "a push has stopped");
                None
            }
        }
    }

    async fn read(&self, after: Cursor, wait_ms: u64) -> Outcome {
        let read =
            ReadEvents { stream: self.push.stream.clone(), start: Start::After(after), known_format: 0, wait_ms };
        loop {
            match self.leader.feed.poll(&Caller::host(), &read).await {
                Ok(Ok(page)) => return Outcome::Read(Page::clone(&page)),
                Ok(Err(refusal)) => return Outcome::Stop(cannot_continue(refusal.to_string())),
                Err(_) => sleep(READ_PAUSE).await,
            }
        }
    }

    async fn send(&self, message: &Message) -> Outcome {
        let request = match message.request(&self.leader.name, &self.push) {
            Ok(request) => request,
            Err(reason) => return Outcome::Stop(reason),
        };
        let id = message.id(&self.push);
        let slot = match self.slot().await {
            Ok(slot) => slot,
            Err(reason) => {
                self.leader.log_failed_push(&self.name, &self.push.endpoint, &id, &request, Err(&reason));
                self.leader.warn(&self.push.endpoint, &reason);
                return Outcome::NotSent(reason.into());
            }
        };
        if let Err(reason) = self.confirm().await {
            return Outcome::NotSent(reason.into());
        }
        if !self.pusher().begin_attempt() {
            // The next leader sends it.
            return std::future::pending().await;
        }
        match slot.send(&request, &id, None).await {
            Err(failed) if failed.is_held_back() => Outcome::NotSent(failed),
            result => self.judge(&id, &request, result),
        }
    }

    async fn slot(&self) -> Result<Slot<'_>, String> {
        let Leader { name: cluster, endpoints, .. } = &*self.leader;
        endpoints.check_push(cluster, &self.push.endpoint)?;
        Ok(endpoints.endpoint(cluster, &self.push.endpoint)?.slot(cluster).await)
    }

    /// Checks that this node still leads, and that no acknowledged change has ended this task's push.
    async fn confirm(&self) -> Result<(), String> {
        let (name, set_at) = (self.name.clone(), self.push.set_at);
        let is_pushing = self.leader.feed.inspect(move |machine| machine.is_pushing(&name, set_at));
        if !self.leader.confirm(is_pushing).await? {
            return Err("the push was just paused, moved or removed".to_owned());
        }
        Ok(())
    }

    /// Returns the outcome of an attempt, and logs it unless the message was accepted.
    fn judge(&self, id: &str, request: &HttpRequest, result: Result<HttpResponse, Failed>) -> Outcome {
        // Only the status matters, so the body may have broken off.
        let response = match &result {
            Ok(response) => Ok(response),
            Err(failed) => failed.response.as_deref().ok_or(failed.reason.as_str()),
        };
        if response.is_ok_and(|response| (200..300).contains(&response.status)) {
            return Outcome::Accepted;
        }

        self.leader.log_failed_push(&self.name, &self.push.endpoint, id, request, response);
        if response.is_ok_and(|response| response.status == GONE) {
            return Outcome::Stop("the endpoint has answered 410 Gone".to_owned());
        }
        let failed = result.map_or_else(|failed| failed, |response| failure_of(&response));
        self.leader.warn(&self.push.endpoint, &failed.reason);
        Outcome::Failed(failed)
    }

    fn blocking_event(&self) -> Option<BlockingEvent> {
        let message = self.pusher().blocking()?.clone();
        Some(message.describe(&self.name, &self.push))
    }

    /// The command that moves the stored cursor.
    fn progress(&self, through: Index) -> OutsideCommand {
        OutsideCommand::Pushed { name: self.name.clone(), set_at: self.push.set_at, through }
    }

    fn pusher(&self) -> MutexGuard<'_, Pusher> {
        self.pusher.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why a push has stopped, when its stream has refused it.
pub(super) fn cannot_continue(reason: String) -> String {
    reason + "; a retry cannot help, so move the push with --after, or remove it"
}

/// Like [`cannot_continue`], while sending is paused. The leader's feed can still have events that retention has deleted.
pub(super) fn might_not_continue(reason: String) -> String {
    reason + "; if the push is still stopped after sending has resumed, move it with --after, or remove it"
}

/// Describes a push as the replicated state has it.
pub(super) fn info((name, Push { stream, endpoint, path, cursor, .. }): (String, Push)) -> PushInfo {
    PushInfo { name, stream, endpoint, path, cursor, failure: None, stopped: None }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tokio::sync::{mpsc, oneshot};

    use super::*;
    use crate::machine::Command;
    use crate::server::outbound::tests::{cursor, leader, page, push, record};

    /// An entry that is applied when the test says so.
    struct Proposal {
        command: Command,
        applied: oneshot::Sender<bool>,
    }

    /// Starts a push whose stored cursor is 10. It has delivered entry 11 and has 12 left, and its task has not run
    /// yet.
    fn start() -> (Pushes, mpsc::Receiver<Proposal>) {
        let (log, proposals) = mpsc::channel(1);
        let pushes = Pushes::new(leader(Box::new(move |command| {
            let (applied, answer) = oneshot::channel();
            assert!(log.try_send(Proposal { command: Command::decode(&command).unwrap(), applied }).is_ok());
            Box::pin(async { answer.await.unwrap() })
        })));
        pushes.update(BTreeMap::from([("notes".to_owned(), push(10))]));

        let driver = pushes.find("notes").unwrap();
        for outcome in [Outcome::Read(page(10, &[record(11, &[1]), record(12, &[1])], 12)), Outcome::Accepted] {
            driver.pusher().poll(Instant::now());
            driver.pusher().handle(outcome, Now::read(), 0);
        }
        (pushes, proposals)
    }

    fn listed(pushes: &Pushes) -> PushInfo {
        let mut listed = info(("notes".to_owned(), push(10)));
        pushes.describe(&mut listed);
        listed
    }

    fn progress_through_11() -> Command {
        let command = OutsideCommand::Pushed { name: "notes".to_owned(), set_at: push(10).set_at, through: Index(11) };
        Command::Outside { by: None, command: Box::new(command) }
    }

    #[tokio::test(start_paused = true)]
    async fn a_push_is_listed_with_its_true_cursor_until_a_pause_has_committed_that() {
        let (pushes, mut proposals) = start();
        let mut pausing = pin!(pushes.pause());
        assert!(pausing.as_mut().now_or_never().is_none());
        let proposal = proposals.try_recv().unwrap();
        assert_eq!(proposal.command, progress_through_11());
        assert_eq!(listed(&pushes).cursor, cursor(11));

        proposal.applied.send(true).unwrap();
        pausing.await;
        assert!(pushes.find("notes").is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn the_task_sends_while_it_commits_and_a_move_replaces_it() {
        let (pushes, mut proposals) = start();
        let mut proposal = proposals.recv().await.unwrap();
        assert_eq!(proposal.command, progress_through_11());
        // The clock is paused, so this ends only when the task is idle.
        sleep(Duration::from_millis(1)).await;
        assert!(listed(&pushes).failure.unwrap().reason.contains("[endpoints.post]"));

        pushes.update(BTreeMap::from([("notes".to_owned(), push(11))]));
        assert_eq!(pushes.counts().failing, 1, "its own progress does not restart it");
        pushes.update(BTreeMap::from([("notes".to_owned(), Push { set_at: Index(20), ..push(5) })]));
        proposal.applied.closed().await;
        assert_eq!(listed(&pushes).cursor, cursor(5));
    }
}
