//! Live queries, whose clients receive a new answer whenever it changes.
//!
//! Clients with the same caller and request share a *subscription*. The host keeps the read set of each subscription's
//! latest answer. When a change affects it, a thread of the pool runs the query again on the current state. A
//! subscription has at most one run at a time; any changes during that run cause one more.
//!
//! Queries that read the clock run again about once a second, all at the same entry. The replica advances the time for
//! them (`replica::present`).
//!
//! A newer answer replaces one that the client has not taken yet, so slow clients cost nothing extra.
//!
//! Every peer applies the same entries, so any peer can serve live queries without the leader. An unloaded machine does
//! not change until an entry loads it again, so its subscriptions remain.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::sync::watch;

use crate::access::Access;
use crate::machine::{Applied, BackendReply, Caller, Fault, Key, MachineView, Outcome, ReadSet, ViewAnswer};
use crate::node::workers::service::read_set_index::{ReadSetIndex, RecentChanges, to_watch};
use crate::protocol::BackendFault;
use crate::types::Index;

/// Maximum total size of the latest answers to a peer's live queries, in bytes.
const MAX_ANSWER_BYTES: usize = 256 << 20;

/// Queries that read the clock run again after this much log time. With replication latency, that is about a second.
const CLOCK_PERIOD_MS: u64 = 900;

/// An answer to a live query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::node) struct LiveUpdate {
    /// The answer shows the state after this entry.
    pub(in crate::node) index: Index,
    /// The answer, or the reason why there is none.
    pub(in crate::node) reply: Result<Bytes, String>,
}

/// Identifies a live query on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node) struct LiveQueryId(pub(in crate::node) u64);

/// A live query of one client.
pub(in crate::node) struct LiveQuery {
    pub(in crate::node) id: LiveQueryId,
    pub(in crate::node) caller: Caller,
    pub(in crate::node) request: Bytes,
    /// The latest answer, which the client might already know. Dropped when the query ends.
    pub(in crate::node) latest: watch::Sender<Option<LiveUpdate>>,
}

/// A job for a peer's live queries.
pub(in crate::node) enum LiveJob {
    /// Starts a live query.
    Watch(LiveQuery),
    /// Ends a live query whose client has gone.
    End(LiveQueryId),
    /// Ends all live queries, because this peer might be missing entries.
    EndAll,
    /// A run has finished.
    Evaluated(Evaluated),
}

/// The live queries of a peer.
#[derive(Default)]
pub(in crate::node::workers) struct LiveQueries {
    subscriptions: BTreeMap<u64, Subscription>,
    by_request: BTreeMap<SubscriptionKey, u64>,
    by_id: BTreeMap<LiveQueryId, u64>,
    last_subscription: u64,
    reads: ReadSetIndex,
    /// The subscriptions that must run again.
    outdated: BTreeSet<u64>,
    /// The number of runs in progress.
    running: usize,
    /// The changes since those runs began.
    recent: RecentChanges,
    /// Incremented whenever all answers become invalid. Runs from an earlier generation are discarded.
    generation: u64,
    answer_bytes: usize,
    /// The subscriptions whose latest run read the clock, and when they run again.
    clock_readers: BTreeSet<u64>,
    clock_due_ms: Option<u64>,
    /// The value of `clock_due_ms` that was last reported.
    reported_due_ms: Option<u64>,
    /// The timestamp of the last applied entry.
    time_ms: u64,
}

/// The caller's session and name, and the request.
type SubscriptionKey = (Option<u64>, Option<String>, Bytes);

/// A query that one or more clients follow.
struct Subscription {
    key: SubscriptionKey,
    clients: BTreeMap<LiveQueryId, watch::Sender<Option<LiveUpdate>>>,
    /// The latest answer. `None` before the first one.
    answer: Option<LiveUpdate>,
    /// The read set of the latest answer.
    reads: ReadSet,
    is_running: bool,
}

/// One run of a subscription's query, on a view of the state.
pub(in crate::node::workers) struct LiveRun {
    subscription: u64,
    generation: u64,
    caller: Caller,
    request: Bytes,
    view: MachineView,
}

/// The result of a [`LiveRun`].
pub(in crate::node) struct Evaluated {
    subscription: u64,
    generation: u64,
    index: Index,
    time_ms: u64,
    result: Result<ViewAnswer, QueryEnd>,
}

/// Why a query ends.
enum QueryEnd {
    /// The client receives this reason, and should not retry.
    Refused(String),
    /// This node stops answering. The client retries, preferably at another node.
    Unable,
}

impl LiveJob {
    /// Refuses a new live query, because the cluster runs a backend.
    pub(in crate::node::workers) fn refuse(self) {
        if let Self::Watch(query) = self {
            let reason = "live queries need a service; this cluster runs a backend: use a session and its triggers";
            query.latest.send_replace(Some(LiveUpdate { index: Index::ZERO, reply: Err(reason.to_owned()) }));
        }
    }
}

impl LiveQueries {
    pub(in crate::node::workers) fn take(&mut self, job: LiveJob) {
        match job {
            LiveJob::Watch(query) => self.watch(query),
            LiveJob::End(id) => self.end(id),
            LiveJob::EndAll => self.end_all(&QueryEnd::Unable),
            LiveJob::Evaluated(evaluated) => self.evaluated(evaluated),
        }
    }

    /// Whether any subscription must run again, in which case [`runs`](Self::runs) needs a view.
    pub(in crate::node::workers) fn has_outdated(&self) -> bool {
        !self.outdated.is_empty()
    }

    /// Marks the subscriptions that these entries affect as outdated.
    pub(in crate::node::workers) fn applied(&mut self, applied: &[Applied]) {
        if self.subscriptions.is_empty() {
            return;
        }
        // A new component or new budgets can change any answer, and clients might have lost their access.
        let affects_all = |applied: &Applied| {
            matches!(applied.outcome, Outcome::Upgraded { .. } | Outcome::SettingsChanged(_) | Outcome::AccessSet(_))
        };
        if applied.iter().any(affects_all) {
            return self.state_replaced();
        }
        if self.running > 0 {
            applied.iter().for_each(|applied| self.recent.add(applied.position.index, &applied.changed));
        }
        let changed: BTreeSet<Key> = applied.iter().flat_map(|applied| &applied.changed).cloned().collect();
        for subscription in self.reads.affected_by(&changed) {
            // A run that is in progress is checked against `recent` when it ends.
            if self.subscriptions.get(&subscription).is_some_and(|subscription| !subscription.is_running) {
                self.outdated.insert(subscription);
            }
        }
    }

    /// Records the timestamp of the last applied entry. Queries that read the clock become outdated if they are due.
    pub(in crate::node::workers) fn time_has_reached(&mut self, time_ms: u64) {
        self.time_ms = time_ms;
        if self.clock_due_ms.take_if(|due_ms| *due_ms <= time_ms).is_some() {
            // A running subscription sets its next deadline when it finishes.
            let is_idle =
                |number: &u64| self.subscriptions.get(number).is_some_and(|subscription| !subscription.is_running);
            self.outdated.extend(std::mem::take(&mut self.clock_readers).into_iter().filter(is_idle));
        }
    }

    /// Returns the time at which queries that read the clock run again, if it has changed since the last call.
    pub(in crate::node::workers) fn changed_deadline(&mut self) -> Option<Option<u64>> {
        let due_ms = self.clock_due_ms;
        (std::mem::replace(&mut self.reported_due_ms, due_ms) != due_ms).then_some(due_ms)
    }

    /// Invalidates all answers, because the state has changed in a way that applied entries do not describe. Answers
    /// that clients have not taken yet are withdrawn, since they might reflect an entry that was undone.
    pub(in crate::node::workers) fn state_replaced(&mut self) {
        self.generation += 1;
        self.answer_bytes = 0;
        for (number, subscription) in &mut self.subscriptions {
            subscription.answer = None;
            subscription.clients.values().for_each(|latest| drop(latest.send_replace(None)));
            if !subscription.is_running {
                self.outdated.insert(*number);
            }
        }
    }

    /// Returns a run on `view`, the current state, for each outdated subscription.
    pub(in crate::node::workers) fn runs(&mut self, view: &MachineView) -> Vec<LiveRun> {
        let run = |number: u64| {
            let subscription = self.subscriptions.get_mut(&number)?;
            subscription.is_running = true;
            self.running += 1;
            let (session, client, request) = subscription.key.clone();
            let caller = Caller { session, client };
            Some(LiveRun { subscription: number, generation: self.generation, caller, request, view: view.clone() })
        };
        std::mem::take(&mut self.outdated).into_iter().filter_map(run).collect()
    }

    fn watch(&mut self, LiveQuery { id, caller: Caller { session, client }, request, latest }: LiveQuery) {
        let key = (session, client, request);
        let number = *self.by_request.entry(key.clone()).or_insert_with(|| {
            self.last_subscription += 1;
            self.last_subscription
        });
        self.by_id.insert(id, number);
        let subscription = self.subscriptions.entry(number).or_insert_with(|| {
            self.outdated.insert(number);
            let (clients, reads) = (BTreeMap::new(), ReadSet::default());
            Subscription { key, clients, answer: None, reads, is_running: false }
        });
        let is_current = !subscription.is_running && !self.outdated.contains(&number);
        if let Some(answer) = subscription.answer.as_ref().filter(|_| is_current) {
            latest.send_replace(Some(answer.clone()));
        }
        subscription.clients.insert(id, latest);
    }

    fn end(&mut self, id: LiveQueryId) {
        let Some(number) = self.by_id.remove(&id) else { return };
        let Some(subscription) = self.subscriptions.get_mut(&number) else { return };
        subscription.clients.remove(&id);
        if subscription.clients.is_empty() {
            self.end_subscription(number, &QueryEnd::Unable);
        }
    }

    fn end_all(&mut self, end: &QueryEnd) {
        let all: Vec<_> = self.subscriptions.keys().copied().collect();
        all.into_iter().for_each(|number| self.end_subscription(number, end));
    }

    fn end_subscription(&mut self, number: u64, end: &QueryEnd) {
        let Some(subscription) = self.subscriptions.remove(&number) else { return };
        self.by_request.remove(&subscription.key);
        self.reads.remove(number, &subscription.reads);
        self.outdated.remove(&number);
        self.follow_clock(number, None);
        self.answer_bytes -= size_of_answer(subscription.answer.as_ref());
        for (id, latest) in subscription.clients {
            self.by_id.remove(&id);
            if let QueryEnd::Refused(reason) = end {
                // A refusal does not come from any state, so index zero keeps it from being held back.
                latest.send_replace(Some(LiveUpdate { index: Index::ZERO, reply: Err(reason.clone()) }));
            }
        }
    }

    fn evaluated(&mut self, Evaluated { subscription: number, generation, index, time_ms, result }: Evaluated) {
        // All its clients might have gone meanwhile.
        if let Some(subscription) = self.subscriptions.get_mut(&number) {
            subscription.is_running = false;
            match result {
                _ if generation != self.generation => drop(self.outdated.insert(number)),
                Ok(ViewAnswer { reply, reads }) => {
                    self.follow_clock(number, reads.clock.then_some(time_ms));
                    self.answered(number, (index, reply), reads);
                }
                Err(end) => self.end_subscription(number, &end),
            }
        }
        self.running = self.running.saturating_sub(1);
        if self.running == 0 {
            self.recent.forget();
        }
    }

    /// Records the time that a subscription read from the clock, if any.
    fn follow_clock(&mut self, number: u64, read_ms: Option<u64>) {
        let Some(read_ms) = read_ms else {
            self.clock_readers.remove(&number);
            self.clock_due_ms.take_if(|_| self.clock_readers.is_empty());
            return;
        };
        self.clock_readers.insert(number);
        let due_ms = read_ms.saturating_add(CLOCK_PERIOD_MS);
        self.clock_due_ms = Some(self.clock_due_ms.map_or(due_ms, |other_ms| other_ms.min(due_ms)));
        // The deadline might have already passed.
        self.time_has_reached(self.time_ms);
    }

    fn answered(&mut self, number: u64, (index, reply): (Index, BackendReply), reads: ReadSet) {
        let Some(subscription) = self.subscriptions.get_mut(&number) else { return };
        let reads = to_watch(reads);
        if self.recent.may_affect(&reads, index) {
            self.outdated.insert(number);
        }
        if subscription.reads != reads {
            self.reads.remove(number, &subscription.reads);
            self.reads.add(number, &reads);
            subscription.reads = reads;
        }
        let has_changed = subscription.answer.as_ref().is_none_or(|last| last.reply != reply);
        self.answer_bytes -= size_of_answer(subscription.answer.as_ref());
        let answer = LiveUpdate { index, reply };
        subscription.answer = Some(answer.clone());
        self.answer_bytes += size_of_answer(Some(&answer));
        if self.answer_bytes > MAX_ANSWER_BYTES {
            let reason = "the answers to this cluster's live queries are too large for this node: ask for less";
            return self.end_subscription(number, &QueryEnd::Refused(reason.to_owned()));
        }
        for latest in subscription.clients.values() {
            // A client that joined during the run has no answer yet.
            if has_changed || latest.borrow().is_none() {
                latest.send_replace(Some(answer.clone()));
            }
        }
    }
}

impl LiveRun {
    /// Runs the query on the calling thread.
    pub(in crate::node::workers) fn run(self) -> Evaluated {
        let Self { subscription, generation, caller, request, view } = self;
        let allowed = caller.client.as_ref().map(|client| view.access().list.check_client(client, Access::Read));
        let result = match allowed {
            // The client retries, and then gets a typed error, which an answer cannot carry.
            Some(Err(_)) => Err(QueryEnd::Unable),
            _ => view.query(&caller, &request).or_else(|fault| match fault {
                Fault::Guest { kind, message } => {
                    // The read set is unknown, so any change triggers another run.
                    let reads = ReadSet { ranges: vec![(Key::new(), None)], ..ReadSet::default() };
                    Ok(ViewAnswer { reply: Err(BackendFault { kind, message }.to_string()), reads })
                }
                Fault::Host(reason) => {
                    tracing::warn!(reason, "a live query ends, since this node cannot answer it");
                    Err(QueryEnd::Unable)
                }
            }),
        };
        Evaluated { subscription, generation, index: view.applied().index, time_ms: view.time_ms(), result }
    }
}

fn size_of_answer(answer: Option<&LiveUpdate>) -> usize {
    answer.map_or(0, |answer| answer.reply.as_ref().map_or_else(String::len, Bytes::len))
}
