//! Live queries: their clients are told the answer whenever it has changed.
//!
//! The host of a peer's machine knows what the latest answer to each query depends on. When something of that changes,
//! it has the query answered again from the present state, by any thread of the pool. A query is answered once at a
//! time; all that changes meanwhile causes one more run. Clients who ask the same share their runs.
//!
//! Queries that have read the clock run again about once a second, all at the same entry. The replica has time advance for
//! them (`replica::present`).
//!
//! What a client has not taken yet is replaced by the newer answer, so slow clients cost nothing more.
//!
//! This needs neither the leader nor the client's connection to it: every peer applies the same entries. Of a machine
//! that is unloaded, nothing changes until it is loaded for an entry, so its queries stay.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::sync::watch;

use crate::access::Access;
use crate::machine::{Applied, BackendReply, Caller, Fault, Key, MachineView, Outcome, ReadSet, ViewAnswer};
use crate::node::workers::service::read_set_index::{ReadSetIndex, RecentChanges, to_watch};
use crate::protocol::BackendFault;
use crate::types::Index;

/// Most bytes of the latest answers to a peer's live queries, which are in memory.
const MAX_ANSWER_BYTES: usize = 256 << 20;

/// After so much of the log's time, queries that have read the clock run again. With the way of the entry, that is a second.
const CLOCK_PERIOD_MS: u64 = 900;

/// An answer to a live query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::node) struct LiveUpdate {
    /// The answer shows the state after this entry.
    pub(in crate::node) index: Index,
    /// The answer, or why there is none.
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
    /// The latest answer. It may be the one that the client knows already. Dropped when the query ends.
    pub(in crate::node) latest: watch::Sender<Option<LiveUpdate>>,
}

/// A job that concerns live queries only.
pub(in crate::node) enum LiveJob {
    /// Answers a query from now on.
    Watch(LiveQuery),
    /// The client has gone.
    End(LiveQueryId),
    /// Ends all queries: this peer may miss what the others know.
    EndAll,
    /// A query was answered.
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
    /// The subscriptions that are to be answered again.
    outdated: BTreeSet<u64>,
    /// How many are being answered.
    running: usize,
    /// What has changed meanwhile.
    recent: RecentChanges,
    /// Counts how often all answers became void. Runs that began before do not count.
    generation: u64,
    answer_bytes: usize,
    /// The subscriptions whose latest run has read the clock, and when they run again.
    clock_readers: BTreeSet<u64>,
    clock_due_ms: Option<u64>,
    /// That time, as last reported.
    reported_due_ms: Option<u64>,
    /// The time of the machine.
    time_ms: u64,
}

/// Who asks, and what.
type SubscriptionKey = (Option<u64>, Option<String>, Bytes);

/// What one or more clients ask.
struct Subscription {
    key: SubscriptionKey,
    clients: BTreeMap<LiveQueryId, watch::Sender<Option<LiveUpdate>>>,
    /// The latest answer; none before the first.
    answer: Option<LiveUpdate>,
    /// What it depends on.
    reads: ReadSet,
    is_running: bool,
}

/// A subscription to be answered from a view of the machine.
pub(in crate::node::workers) struct LiveRun {
    subscription: u64,
    generation: u64,
    caller: Caller,
    request: Bytes,
    view: MachineView,
}

/// What came of a [`LiveRun`].
pub(in crate::node) struct Evaluated {
    subscription: u64,
    generation: u64,
    index: Index,
    time_ms: u64,
    result: Result<ViewAnswer, QueryEnd>,
}

/// Why a query ends.
enum QueryEnd {
    /// The client learns this reason, and need not ask again.
    Refused(String),
    /// This node does not answer any more. The client asks again, best at another one.
    Unable,
}

impl LiveJob {
    /// Answers a new live query of a cluster that runs a backend.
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

    /// Whether subscriptions are to be answered, for which [`runs`](Self::runs) needs a view.
    pub(in crate::node::workers) fn has_outdated(&self) -> bool {
        !self.outdated.is_empty()
    }

    /// The machine has applied these entries.
    pub(in crate::node::workers) fn applied(&mut self, applied: &[Applied]) {
        if self.subscriptions.is_empty() {
            return;
        }
        // Another component or more fuel may answer differently, and some clients may have lost their access.
        let concerns_all = |applied: &Applied| {
            matches!(applied.outcome, Outcome::Upgraded { .. } | Outcome::SettingsChanged(_) | Outcome::AccessSet(_))
        };
        if applied.iter().any(concerns_all) {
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

    /// The machine has applied an entry with this time.
    pub(in crate::node::workers) fn time_has_reached(&mut self, time_ms: u64) {
        self.time_ms = time_ms;
        if self.clock_due_ms.take_if(|due_ms| *due_ms <= time_ms).is_some() {
            // One that is running sets the next time when it ends.
            let is_idle =
                |number: &u64| self.subscriptions.get(number).is_some_and(|subscription| !subscription.is_running);
            self.outdated.extend(std::mem::take(&mut self.clock_readers).into_iter().filter(is_idle));
        }
    }

    /// When queries that have read the clock are to run again, if that has changed since the last call.
    pub(in crate::node::workers) fn changed_deadline(&mut self) -> Option<Option<u64>> {
        let due_ms = self.clock_due_ms;
        (std::mem::replace(&mut self.reported_due_ms, due_ms) != due_ms).then_some(due_ms)
    }

    /// The machine has another state than its entries since the last answers tell. What no client has taken yet may have
    /// been the state of an entry that is undone.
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

    /// Takes out the subscriptions that are to be answered from this view of the present state.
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
        let is_present = !subscription.is_running && !self.outdated.contains(&number);
        if let Some(answer) = subscription.answer.as_ref().filter(|_| is_present) {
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
                // This is no answer from any state, so nothing holds it up.
                latest.send_replace(Some(LiveUpdate { index: Index::ZERO, reply: Err(reason.clone()) }));
            }
        }
    }

    fn evaluated(&mut self, Evaluated { subscription: number, generation, index, time_ms, result }: Evaluated) {
        // All its clients may have gone meanwhile.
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
        self.running -= 1;
        if self.running == 0 {
            self.recent.forget();
        }
    }

    /// Notes the time that a subscription has read, if any.
    fn follow_clock(&mut self, number: u64, read_ms: Option<u64>) {
        let Some(read_ms) = read_ms else {
            self.clock_readers.remove(&number);
            self.clock_due_ms.take_if(|_| self.clock_readers.is_empty());
            return;
        };
        self.clock_readers.insert(number);
        let due_ms = read_ms.saturating_add(CLOCK_PERIOD_MS);
        self.clock_due_ms = Some(self.clock_due_ms.map_or(due_ms, |other_ms| other_ms.min(due_ms)));
        // The machine may be there already.
        self.time_has_reached(self.time_ms);
    }

    fn answered(&mut self, number: u64, (index, reply): (Index, BackendReply), reads: ReadSet) {
        let Some(subscription) = self.subscriptions.get_mut(&number) else { return };
        let reads = to_watch(reads);
        if self.recent.may_concern(&reads, index) {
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
            let reason = "the live queries of this cluster have too large answers for this node: ask for less";
            return self.end_subscription(number, &QueryEnd::Refused(reason.to_owned()));
        }
        for latest in subscription.clients.values() {
            // A client that has come during the run has got no answer.
            if has_changed || latest.borrow().is_none() {
                latest.send_replace(Some(answer.clone()));
            }
        }
    }
}

impl LiveRun {
    /// Answers the subscription. Takes as long as the query.
    pub(in crate::node::workers) fn run(self) -> Evaluated {
        let Self { subscription, generation, caller, request, view } = self;
        let allowed = caller.client.as_ref().map(|client| view.access().list.check_client(client, Access::Read));
        let result = match allowed {
            // The client asks again, and is then refused with a typed error, which an answer cannot carry.
            Some(Err(_)) => Err(QueryEnd::Unable),
            _ => view.query(&caller, &request).or_else(|fault| match fault {
                Fault::Guest { kind, message } => {
                    // What it has read is unknown, so any change may help.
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
