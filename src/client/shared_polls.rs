//! Lets the consumers of a stream share their polls.
//!
//! A consumer joins the poll that is in flight for its cursor, or else starts one. A page also answers the polls for all
//! other cursors that it covers, so consumers that have drifted apart meet again at its end.
//!
//! A poll runs on a task, so it depends on none of its consumers, and is canceled when the last one drops it. Only consumers
//! keep polls and pages alive, and each has at most one. So their number bounds everything here, and one that stalls just
//! continues with a poll of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::{Buf as _, Bytes};
use tokio::runtime::{self, Handle};
use tokio::sync::SetOnce;
use tokio::task::AbortHandle;

use crate::client::connection::local::BoxFuture;
use crate::client::first_polls::FirstPolls;
use crate::client::routing::members::Members;
use crate::client::{SessionError, SessionOptions};
use crate::protocol::{Cursor, Page, Record, RequestError, StreamRefusal};
use crate::types::Index;

pub(super) type PollResult = Result<Result<Page, StreamRefusal>, SessionError>;

/// Asks the cluster for the page after a cursor, with the ID of a format that need not be sent.
pub(super) type SendPoll = Box<dyn Fn(Cursor, u64) -> BoxFuture<'static, PollResult> + Send + Sync>;

/// By the timeline and the index of their cursor. A cursor has one poll in flight for each runtime.
type Polls = BTreeMap<(u64, Index), Vec<Weak<SharedPoll>>>;

/// The groups of one identity.
#[derive(Default)]
pub(super) struct PollGroups(Mutex<Vec<Weak<PollGroup>>>);

/// What the consumers of a group have in common.
pub(super) struct GroupKey {
    /// The channel identifies the cluster. Equal peers would not, since another cluster can take their names.
    pub(super) members: Members,
    pub(super) stream: String,
    pub(super) options: SessionOptions,
}

/// Consumers that can use each other's pages.
pub(super) struct PollGroup {
    key: GroupKey,
    send: SendPoll,
    polls: Mutex<Polls>,
    pub(super) first_polls: FirstPolls,
}

/// A request for the page after a cursor. Dropping it cancels the request.
pub(super) struct SharedPoll {
    /// Consumers on other runtimes do not join, because this one might be blocked or shut down.
    runtime: runtime::Id,
    result: Arc<SetOnce<PollResult>>,
    task: AbortHandle,
}

/// Fails a poll if its task is dropped without a result, as when its runtime shuts down.
struct ResultGuard(Arc<SetOnce<PollResult>>);

impl PollGroups {
    /// Returns the group with this key. A new one sends its polls with `send`.
    pub(super) fn join(&self, key: GroupKey, send: SendPoll) -> Arc<PollGroup> {
        let mut groups = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(group) = groups.iter().filter_map(Weak::upgrade).find(|group| group.key == key) {
            return group;
        }

        let group = Arc::new(PollGroup { key, send, polls: Mutex::default(), first_polls: FirstPolls::new() });
        groups.retain(|group| group.strong_count() > 0);
        groups.push(Arc::downgrade(&group));
        group
    }
}

impl PartialEq for GroupKey {
    fn eq(&self, other: &Self) -> bool {
        self.members.same_channel(&other.members) && self.stream == other.stream && self.options == other.options
    }
}

impl PollGroup {
    /// Joins or starts the poll after a cursor, for a consumer that has this format. The page always includes its format.
    pub(super) fn poll(self: &Arc<Self>, after: Cursor, format_id: u64, format: &Bytes) -> Arc<SharedPoll> {
        let runtime = Handle::current().id();
        let mut polls = self.polls();
        let at_cursor = polls.entry((after.timeline, after.index)).or_default();
        if let Some(poll) = at_cursor.iter().filter_map(in_flight).find(|poll| poll.runtime == runtime) {
            return poll;
        }

        let result = Arc::new(SetOnce::new());
        let running = Arc::clone(self).run(after, format_id, format.clone(), ResultGuard(Arc::clone(&result)));
        let poll = Arc::new(SharedPoll { runtime, result, task: tokio::spawn(running).abort_handle() });
        at_cursor.retain(|poll| in_flight(poll).is_some());
        at_cursor.push(Arc::downgrade(&poll));

        // Polls that have failed or were canceled leave their cursors behind.
        if polls.len().is_power_of_two() {
            polls.retain(|_, at_cursor| at_cursor.iter().any(|poll| in_flight(poll).is_some()));
        }
        poll
    }

    async fn run(self: Arc<Self>, after: Cursor, format_id: u64, format: Bytes, own: ResultGuard) {
        let mut result = (self.send)(after, format_id).await;
        if let Ok(Ok(page)) = &mut result {
            // The node has left it out, but other consumers might lack it.
            if page.format_id == format_id {
                page.format = format;
            }
            self.answer_covered(page.clone());
        }
        // The first result counts.
        let _ = own.0.set(result);
    }

    /// Answers each poll whose cursor lies within a page, with the rest of that page.
    fn answer_covered(&self, mut page: Page) {
        let Cursor { timeline, index: first } = page.after;
        let range = (timeline, first)..(timeline, page.through.max(first));
        let covered: Vec<_> = self.polls().extract_if(range, |_, _| true).collect();

        for ((_, after), at_cursor) in covered {
            page.after.index = after;
            while let Some((index, size_bytes)) = Record::peek(&page.records)
                && index <= after
            {
                page.records.advance(size_bytes);
            }
            for poll in at_cursor.iter().filter_map(in_flight) {
                // The first result counts.
                let _ = poll.result.set(Ok(Ok(page.clone())));
            }
        }
    }

    fn polls(&self) -> MutexGuard<'_, Polls> {
        self.polls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SharedPoll {
    /// Waits for the result. Cancel safe.
    pub(super) async fn result(&self) -> PollResult {
        self.result.wait().await.clone()
    }

    fn is_in_flight(&self) -> bool {
        !self.result.initialized()
    }
}

impl Drop for SharedPoll {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Drop for ResultGuard {
    fn drop(&mut self) {
        let error = if std::thread::panicking() {
            RequestError::Invalid { reason: "a poll for events has panicked; this is a bug in zraft".to_owned() }
        } else {
            RequestError::Stopping
        };
        // Usually there is a result already.
        let _ = self.0.set(Err(SessionError::Failed(error)));
    }
}

fn in_flight(poll: &Weak<SharedPoll>) -> Option<Arc<SharedPoll>> {
    poll.upgrade().filter(|poll| poll.is_in_flight())
}

#[cfg(test)]
mod tests {
    use tokio::sync::{mpsc, oneshot, watch};

    use super::*;

    const FORMAT_ID: u64 = 7;

    type Requests = mpsc::UnboundedReceiver<oneshot::Sender<PollResult>>;

    fn group() -> (Arc<PollGroup>, Requests) {
        let (sender, requests) = mpsc::unbounded_channel();
        let send: SendPoll = Box::new(move |_, _| {
            let (reply, result) = oneshot::channel();
            sender.send(reply).unwrap();
            Box::pin(async { result.await.unwrap() })
        });
        let key = GroupKey {
            members: watch::channel(Vec::new()).1,
            stream: String::new(),
            options: SessionOptions::default(),
        };
        (PollGroups::default().join(key, send), requests)
    }

    fn cursor(index: u64) -> Cursor {
        Cursor { timeline: 1, index: Index(index) }
    }

    fn poll(group: &Arc<PollGroup>, after: u64) -> Arc<SharedPoll> {
        group.poll(cursor(after), 0, &Bytes::new())
    }

    fn page(after: u64, through: u64, format: &'static str) -> Page {
        let mut records = Vec::new();
        for index in after + 1..=through {
            Record::write(&mut records, Index(index), 0, [Bytes::from("event")].iter());
        }
        Page {
            after: cursor(after),
            through: Index(through),
            format_id: FORMAT_ID,
            format: format.into(),
            records: records.into(),
        }
    }

    #[tokio::test]
    async fn a_page_answers_the_polls_that_it_covers_and_includes_its_format() {
        let (group, mut requests) = group();
        let _stalled = group.poll(cursor(3), FORMAT_ID, &"format".into());
        let [before, same, within, at_end] = [2, 3, 5, 6].map(|after| poll(&group, after));
        let other_timeline = group.poll(Cursor { timeline: 2, index: Index(3) }, 0, &Bytes::new());

        requests.recv().await.unwrap().send(Ok(Ok(page(3, 6, "")))).unwrap();
        assert_eq!(same.result().await.unwrap(), Ok(page(3, 6, "format")));
        assert_eq!(within.result().await.unwrap(), Ok(page(5, 6, "format")));
        assert!([before, at_end, other_timeline].iter().all(|poll| poll.is_in_flight()));
    }

    #[tokio::test]
    async fn an_error_reaches_all_consumers_of_its_poll_and_no_others() {
        let (group, mut requests) = group();
        let [first, second, elsewhere] = [3, 3, 4].map(|after| poll(&group, after));
        requests.recv().await.unwrap().send(Err(SessionError::NoPeers)).unwrap();
        assert!(matches!(first.result().await, Err(SessionError::NoPeers)));
        assert!(matches!(second.result().await, Err(SessionError::NoPeers)));
        assert!(elsewhere.is_in_flight() && poll(&group, 3).is_in_flight());
    }

    #[tokio::test]
    async fn the_last_consumer_takes_the_request_and_the_group_with_it() {
        let (group, mut requests) = group();
        let polls = [3, 3].map(|after| poll(&group, after));
        let mut request = requests.recv().await.unwrap();
        drop((polls, group));
        request.closed().await;
        assert!(requests.recv().await.is_none());
    }

    #[tokio::test]
    async fn canceled_polls_are_forgotten() {
        let (group, _requests) = group();
        (0..100).for_each(|after| drop(poll(&group, after)));
        assert_eq!(group.polls().len(), 1);
    }

    #[test]
    fn a_runtime_that_ends_fails_only_its_own_polls() {
        let (group, _requests) = group();
        let [ending, other] = [(); 2].map(|()| runtime::Builder::new_current_thread().build().unwrap());
        let [failed, running] = [&ending, &other].map(|runtime| runtime.block_on(async { poll(&group, 3) }));
        drop(ending);
        assert!(other.block_on(failed.result()).is_err());
        assert!(running.is_in_flight());
    }
}
