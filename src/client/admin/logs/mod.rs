//! Reads and follows what a cluster's component logs.
//!
//! Each peer keeps two logs. Its local one has the queries that it has run, so all of them are read. The replicated
//! ones have the same commands, so only one is read at a time, and `position` finds the place in the next one.

mod position;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::client::connection::calls::explained;
use crate::client::routing::members::Members;
use crate::client::routing::retry::{CallKind, Cause, is_transient};
use crate::client::{CallError, Client, ClusterAdmin, MembershipError};
use crate::protocol::{LogCursor, LogPage, LogRecord, LogScope, MAX_PEERS, Reply, Request, RequestError};
use crate::types::PeerId;
use position::Position;

/// How long a peer holds a request for new records, in milliseconds.
const POLL_WAIT_MS: u64 = 3_000;

/// A peer counts as unreachable if it does not answer in this time.
const POLL_TIMEOUT: Duration = Duration::from_secs(6);

/// The pause between two pages, so that a busy peer sends its records in batches.
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// The pause after a peer has failed to answer.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// What a reader of [`Logs`] learns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// A line or a failure.
    Record {
        /// The peer from which it was read.
        peer: PeerId,
        /// The record.
        record: LogRecord,
    },
    /// A peer has dropped records to make room before they were read.
    Dropped {
        /// The peer.
        peer: PeerId,
        /// An upper bound on their number.
        count: u64,
    },
    /// The queries of a peer cannot be read. If its node has died, those since the last record are lost.
    Unreachable {
        /// The peer.
        peer: PeerId,
        /// Why it gave no records.
        reason: String,
    },
    /// An unreachable peer answers again.
    Reachable {
        /// The peer.
        peer: PeerId,
    },
}

/// The logs of a cluster: each command once, and the queries of all peers. Only when a backend's commands must be read
/// from another peer can the lines of one batch repeat, because peers batch differently.
pub struct Logs {
    client: Client,
    members: Vec<PeerId>,
    /// Leads to the new members if all of the old ones are replaced at once.
    followed: Members,
    /// The peers whose local logs are read.
    contacts: BTreeMap<PeerId, Contact>,
    position: Position,
    /// The logs that have no request in flight.
    idle: Vec<Feed>,
    polls: JoinSet<(Feed, Result<LogPage, MembershipError>)>,
    /// Bounded by one page of each log, since no more are requested until these were taken.
    events: VecDeque<LogEvent>,
}

/// The last outcome of reading a peer's local log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contact {
    Answers,
    Silent,
    /// Waiting does not help: it denies access, for example, or no longer exists.
    Refuses,
}

/// One log of one peer.
struct Feed {
    peer: PeerId,
    scope: LogScope,
    cursor: Option<LogCursor>,
    /// The pause before the next request.
    pause: Duration,
}

impl ClusterAdmin {
    /// Reads what the peers of the cluster keep of their component's logs. Needs an admin certificate, or admin access
    /// to the cluster.
    ///
    /// # Errors
    /// [`MembershipError`] if no peer answers, or the first refuses. Other peers that do are [`LogEvent::Unreachable`].
    pub async fn logs(&self) -> Result<Logs, MembershipError> {
        let (peer, _) = self.locate().await.map_err(MembershipError::of_search)?;
        let feed = Feed::new(peer, LogScope::Replicated);
        let page = feed.read(&self.client).await?;
        let mut logs = Logs {
            client: self.client.clone(),
            followed: self.members.clone(),
            members: Vec::new(),
            contacts: BTreeMap::new(),
            position: Position::default(),
            idle: Vec::new(),
            polls: JoinSet::new(),
            events: VecDeque::new(),
        };
        logs.set_members(page.members.clone());
        logs.start_polls();
        logs.on_page(feed, page);
        while !logs.polls.is_empty() {
            logs.finish_poll().await?;
        }
        // The sort is stable, so the lines of a call keep their order.
        logs.events.make_contiguous().sort_by_key(|event| match event {
            LogEvent::Record { record, .. } => Some(record.time_ms),
            _ => None,
        });
        Ok(logs)
    }
}

impl Logs {
    /// Removes and returns the events that have arrived. At first, these are all records that the peers have kept,
    /// oldest first.
    pub fn take_recent(&mut self) -> Vec<LogEvent> {
        self.events.drain(..).collect()
    }

    /// Waits for the next event. Unreachable peers are retried for as long as this is called. Cancel safe.
    ///
    /// # Errors
    /// [`MembershipError::Failed`] if all peers refuse, because the cluster was deleted or access was revoked.
    pub async fn next(&mut self) -> Result<LogEvent, MembershipError> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            self.start_polls();
            self.finish_poll().await?;
        }
    }

    fn start_polls(&mut self) {
        for feed in self.idle.drain(..) {
            let client = self.client.clone();
            self.polls.spawn(async move {
                tokio::time::sleep(feed.pause).await;
                let page = feed.read(&client).await;
                (feed, page)
            });
        }
    }

    async fn finish_poll(&mut self) -> Result<(), MembershipError> {
        // The replicated log is always being read, so only the end of the runtime leaves nothing to wait for.
        let Some(Ok((feed, page))) = self.polls.join_next().await else {
            return Err(MembershipError::Failed(RequestError::Stopping));
        };
        match (page, feed.scope) {
            (Ok(page), _) => self.on_page(feed, page),
            (Err(_), LogScope::Replicated) => self.fail_over(feed),
            (Err(error), LogScope::Local) => self.on_error(feed, error)?,
        }
        Ok(())
    }

    fn on_page(&mut self, mut feed: Feed, mut page: LogPage) {
        let peer = &feed.peer;
        if feed.scope == LogScope::Replicated {
            let is_same_log = feed.cursor.is_some_and(|cursor| cursor.log == page.cursor.log);
            self.position.advance(&mut page, is_same_log);
        } else if self.contacts.insert(peer.clone(), Contact::Answers) != Some(Contact::Answers) {
            self.events.push_back(LogEvent::Reachable { peer: peer.clone() });
        }
        if page.dropped > 0 {
            self.events.push_back(LogEvent::Dropped { peer: peer.clone(), count: page.dropped });
        }
        self.events.extend(page.records.into_iter().map(|record| LogEvent::Record { peer: peer.clone(), record }));
        (feed.cursor, feed.pause) = (Some(page.cursor), POLL_PAUSE);
        if page.is_current {
            self.set_members(page.members);
        }
        if feed.scope == LogScope::Replicated && !page.is_current {
            self.fail_over(feed);
        } else {
            self.idle.push(feed);
        }
    }

    /// Continues to read the commands at the next peer, skipping those that are known not to answer.
    fn fail_over(&mut self, feed: Feed) {
        let start = self.members.iter().position(|member| *member == feed.peer).map_or(0, |position| position + 1);
        let mut in_turn = self.members.iter().cycle().skip(start).take(self.members.len());
        let next = in_turn.find(|member| self.contacts.get(member) == Some(&Contact::Answers));
        let feed = match next.filter(|next| **next != feed.peer) {
            Some(next) => Feed::new(next.clone(), LogScope::Replicated),
            None => feed,
        };
        self.idle.push(Feed { pause: RETRY_PAUSE, ..feed });
    }

    fn on_error(&mut self, feed: Feed, error: MembershipError) -> Result<(), MembershipError> {
        let followed = self.followed.borrow().clone();
        if !self.members.iter().any(|member| followed.contains(member)) {
            self.set_members(followed);
        }
        if !self.members.contains(&feed.peer) {
            self.contacts.remove(&feed.peer);
            return Ok(());
        }
        let contact = match &error {
            MembershipError::Failed(error) if !is_transient(CallKind::Tail, Cause::Refused(error)) => Contact::Refuses,
            _ => Contact::Silent,
        };
        if self.contacts.insert(feed.peer.clone(), contact) == Some(Contact::Answers) {
            let is_redirect = matches!(error, MembershipError::Failed(RequestError::NotLeader { .. }));
            let reason = if is_redirect { "it has left its cluster".to_owned() } else { error.to_string() };
            self.events.push_back(LogEvent::Unreachable { peer: feed.peer.clone(), reason });
        }
        self.idle.push(Feed { pause: RETRY_PAUSE, ..feed });
        if self.contacts.values().all(|contact| *contact == Contact::Refuses) { Err(error) } else { Ok(()) }
    }

    /// Begins to read the local logs of new members. Those of former members are read until they stop answering.
    fn set_members(&mut self, mut members: Vec<PeerId>) {
        members.truncate(MAX_PEERS);
        for member in &members {
            if !self.contacts.contains_key(member) && self.contacts.len() < 2 * MAX_PEERS {
                self.contacts.insert(member.clone(), Contact::Answers);
                self.idle.push(Feed::new(member.clone(), LogScope::Local));
            }
        }
        self.members = members;
    }
}

impl Feed {
    fn new(peer: PeerId, scope: LogScope) -> Self {
        Self { peer, scope, cursor: None, pause: Duration::ZERO }
    }

    async fn read(&self, client: &Client) -> Result<LogPage, MembershipError> {
        let (peer, node) = (self.peer.name().to_owned(), self.peer.node());
        let request = Request::Logs { peer, scope: self.scope, after: self.cursor, wait_ms: POLL_WAIT_MS };
        match client.call(node, &request, POLL_TIMEOUT).await.map_err(MembershipError::Call)? {
            Reply::Logs(page) => Ok(page),
            Reply::Failed(error) => Err(MembershipError::Failed(explained(error, node, "keeps no logs"))),
            _ => Err(MembershipError::Call(CallError::Mismatched { node: node.clone() })),
        }
    }
}
