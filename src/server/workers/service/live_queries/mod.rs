//! Live queries, whose clients receive a new answer whenever it changes.
//!
//! Clients with the same request share a *subscription*. The host keeps the read set of each subscription's latest
//! answer. When a change affects it, a thread of the pool runs the query again on the current state. A subscription has
//! at most one run at a time; any changes during that run cause one more.
//!
//! A shared query runs on behalf of any one of its callers. If it looks at that caller, the answer goes to nobody else,
//! and each caller gets a subscription of its own. Those are merged again when the query no longer looks. The access
//! list and the function's rule are checked for each client when it joins, and all join again when either can have
//! changed.
//!
//! A query that draws random numbers is not even shared with the same caller. Each keeps its nonce, so its answer changes
//! only with the data.
//!
//! Queries that read the clock run again about once a second, all at the same entry. The replica advances the time for
//! them (`replica::present`).
//!
//! A newer answer replaces one that the client has not taken yet, so slow clients cost nothing extra.
//!
//! Every peer applies the same entries, so any peer can serve live queries without the leader. An unloaded machine does
//! not change until an entry loads it again, so its subscriptions remain.

mod client;
mod read_set_index;
mod recent_changes;
mod run;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::access::Access;
use crate::machine::{Applied, Caller, Key, MachineView, Outcome, ReadSet, Seed, ViewAnswer};
use crate::wasm::generate_seed;
use read_set_index::ReadSetIndex;
use recent_changes::RecentChanges;
use run::Evaluated;

pub(crate) use client::{LiveQuery, LiveQueryId, LiveUpdate};
pub(in crate::server::workers) use run::LiveRun;

/// Maximum total size of the latest answers to a peer's live queries, in bytes.
const MAX_ANSWER_BYTES: usize = 256 << 20;

/// Queries that read the clock run again after this much log time. With replication latency, that is about a second.
const CLOCK_PERIOD_MS: u64 = 900;

/// A job for a peer's live queries.
pub(crate) enum LiveJob {
    /// Starts a live query.
    Watch(LiveQuery),
    /// Ends a live query whose client has gone.
    End(LiveQueryId),
    /// A run has finished.
    Evaluated(Evaluated),
}

/// The live queries of a peer.
#[derive(Default)]
pub(in crate::server::workers) struct LiveQueries {
    /// The clients whose access has not been checked yet.
    joining: BTreeMap<LiveQueryId, LiveQuery>,
    subscriptions: BTreeMap<u64, Subscription>,
    by_request: BTreeMap<SubscriptionKey, u64>,
    by_id: BTreeMap<LiveQueryId, u64>,
    last_subscription: u64,
    reads: ReadSetIndex,
    /// The subscriptions that must run again.
    outdated: BTreeSet<u64>,
    recent: RecentChanges,
    answer_bytes: usize,
    /// The subscriptions whose latest run read the clock, and when they run again.
    clock_readers: BTreeSet<u64>,
    clock_due_ms: Option<u64>,
    /// The value of `clock_due_ms` that was last reported.
    reported_due_ms: Option<u64>,
    /// The timestamp of the last applied entry.
    time_ms: u64,
    /// The secret from which the nonces of the queries derive.
    nonces: Option<Seed>,
}

/// The request, and who shares its answers.
type SubscriptionKey = (Bytes, Audience);

/// The live queries that may get the same answer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Audience {
    All,
    Caller(Caller),
    Query(LiveQueryId),
}

impl Audience {
    /// The audience of an answer with this read set.
    fn of(reads: &ReadSet, id: LiveQueryId, caller: &Caller) -> Self {
        if reads.random {
            Self::Query(id)
        } else if reads.caller {
            Self::Caller(caller.clone())
        } else {
            Self::All
        }
    }
}

/// A query that one or more clients follow.
struct Subscription {
    key: SubscriptionKey,
    clients: BTreeMap<LiveQueryId, LiveQuery>,
    /// The clients that get the next answer even if it is unchanged: they came with one from elsewhere.
    newcomers: BTreeSet<LiveQueryId>,
    /// The latest answer. `None` before the first one.
    answer: Option<LiveUpdate>,
    /// The read set of the latest answer.
    reads: ReadSet,
    is_running: bool,
    /// A run that is still queued when this is dropped is skipped.
    presence: Arc<()>,
}

impl LiveJob {
    /// Refuses a new live query, because the cluster runs a backend.
    pub(in crate::server::workers) fn refuse(self) {
        if let Self::Watch(query) = self {
            query.refuse("live queries need a service; this cluster runs a backend: use a session and its triggers");
        }
    }
}

impl LiveQueries {
    pub(in crate::server::workers) fn take(&mut self, job: LiveJob) {
        match job {
            LiveJob::Watch(query) => drop(self.joining.insert(query.id, query)),
            LiveJob::End(id) => self.end(id),
            LiveJob::Evaluated(evaluated) => {
                let index = evaluated.index;
                self.evaluated(evaluated);
                self.recent.end_run(index);
            }
        }
    }

    /// Whether a client has joined or a subscription must run again, in which case [`runs`](Self::runs) needs a view.
    pub(in crate::server::workers) fn has_outdated(&self) -> bool {
        !self.outdated.is_empty() || !self.joining.is_empty()
    }

    /// Marks the subscriptions that these entries affect as outdated.
    pub(in crate::server::workers) fn applied(&mut self, applied: &[Applied]) {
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
        applied.iter().for_each(|applied| self.recent.add(applied.position.index, &applied.changed));
        let changed: BTreeSet<Key> = applied.iter().flat_map(|applied| &applied.changed).cloned().collect();
        for subscription in self.reads.affected_by(&changed) {
            // A run that is in progress is checked against `recent` when it ends.
            if self.subscriptions.get(&subscription).is_some_and(|subscription| !subscription.is_running) {
                self.outdated.insert(subscription);
            }
        }
    }

    /// Records the timestamp of the last applied entry. Queries that read the clock become outdated if they are due.
    pub(in crate::server::workers) fn time_has_reached(&mut self, time_ms: u64) {
        self.time_ms = time_ms;
        if self.clock_due_ms.take_if(|due_ms| *due_ms <= time_ms).is_some() {
            // A running subscription sets its next deadline when it finishes.
            let is_idle =
                |number: &u64| self.subscriptions.get(number).is_some_and(|subscription| !subscription.is_running);
            self.outdated.extend(std::mem::take(&mut self.clock_readers).into_iter().filter(is_idle));
        }
    }

    /// Returns the time at which queries that read the clock run again, if it has changed since the last call.
    pub(in crate::server::workers) fn changed_deadline(&mut self) -> Option<Option<u64>> {
        let due_ms = self.clock_due_ms;
        (std::mem::replace(&mut self.reported_due_ms, due_ms) != due_ms).then_some(due_ms)
    }

    /// Invalidates all answers, because the state has changed in a way that applied entries do not describe. Answers
    /// that clients have not taken yet are withdrawn, since they might reflect an entry that was undone.
    pub(in crate::server::workers) fn state_replaced(&mut self) {
        self.joining = self.remove_all();
        self.joining.values().for_each(|query| drop(query.latest.send_replace(None)));
    }

    /// Admits the clients that have joined. Returns a run on `view`, the current state, for each outdated subscription.
    pub(in crate::server::workers) fn runs(&mut self, view: &MachineView) -> Vec<LiveRun> {
        for query in std::mem::take(&mut self.joining).into_values() {
            let may_read = |client: &String| view.access().list.check_client(client, Access::Read).is_ok();
            let may_call = view.state().check_caller(&query.caller, &query.request).is_ok();
            // Any other client retries, and then gets its own refusal.
            if may_call && query.caller.client.as_ref().is_none_or(may_read) {
                let audience =
                    if self.is_shared(&query.request) { Audience::All } else { Audience::Caller(query.caller.clone()) };
                self.subscribe(query, audience);
            }
        }
        let run = |number: u64| {
            let subscription = self.subscriptions.get_mut(&number)?;
            let LiveQuery { id, caller, request, .. } = subscription.clients.values().next()?;
            subscription.is_running = true;
            self.recent.begin_run(view.applied().index);
            let is_owner = |client: &&String| {
                subscription.clients.values().all(|query| query.caller.client.as_ref() == Some(client))
            };
            Some(LiveRun {
                subscription: number,
                id: *id,
                nonce: self.nonces.get_or_insert_with(generate_seed).derive(&id.0.to_le_bytes()),
                caller: caller.clone(),
                request: request.clone(),
                view: view.clone(),
                is_wanted: Arc::downgrade(&subscription.presence),
                owner: caller.client.as_ref().filter(is_owner).cloned(),
            })
        };
        std::mem::take(&mut self.outdated).into_iter().filter_map(run).collect()
    }

    /// Whether a new client of this request should share its subscription: unless only separate ones exist.
    fn is_shared(&self, request: &Bytes) -> bool {
        let first = self.by_request.range((request.clone(), Audience::All)..).next();
        first.is_none_or(|((other, audience), _)| other != request || *audience == Audience::All)
    }

    fn subscribe(&mut self, query: LiveQuery, audience: Audience) {
        let key = (query.request.clone(), audience);
        let number = *self.by_request.entry(key.clone()).or_insert_with(|| {
            self.last_subscription += 1;
            self.last_subscription
        });
        self.by_id.insert(query.id, number);
        let subscription = self.subscriptions.entry(number).or_insert_with(|| {
            self.outdated.insert(number);
            let (clients, newcomers, reads, presence) = Default::default();
            Subscription { key, clients, newcomers, answer: None, reads, is_running: false, presence }
        });
        let is_current = !subscription.is_running && !self.outdated.contains(&number);
        if let Some(answer) = subscription.answer.as_ref().filter(|_| is_current) {
            query.send(answer);
        }
        subscription.newcomers.insert(query.id);
        subscription.clients.insert(query.id, query);
    }

    fn end(&mut self, id: LiveQueryId) {
        self.joining.remove(&id);
        let Some(number) = self.by_id.remove(&id) else { return };
        let Some(subscription) = self.subscriptions.get_mut(&number) else { return };
        subscription.clients.remove(&id);
        subscription.newcomers.remove(&id);
        if subscription.clients.is_empty() {
            self.remove(number);
        }
    }

    /// Removes all subscriptions, and returns all clients.
    fn remove_all(&mut self) -> BTreeMap<LiveQueryId, LiveQuery> {
        let mut clients = std::mem::take(&mut self.joining);
        while let Some((&number, _)) = self.subscriptions.first_key_value() {
            clients.extend(self.remove(number));
        }
        clients
    }

    /// Removes a subscription, and returns its clients. The result of a run in progress is discarded.
    fn remove(&mut self, number: u64) -> BTreeMap<LiveQueryId, LiveQuery> {
        let Some(subscription) = self.subscriptions.remove(&number) else { return BTreeMap::new() };
        self.by_request.remove(&subscription.key);
        self.reads.remove(number, &subscription.reads);
        self.outdated.remove(&number);
        self.follow_clock(number, None);
        self.answer_bytes -= subscription.answer.as_ref().map_or(0, LiveUpdate::size_bytes);
        subscription.clients.keys().for_each(|id| _ = self.by_id.remove(id));
        subscription.clients
    }

    fn evaluated(&mut self, Evaluated { subscription: number, id, caller, index, time_ms, answer }: Evaluated) {
        let Some(subscription) = self.subscriptions.get_mut(&number) else { return };
        subscription.is_running = false;
        let Some(ViewAnswer { reply, reads }) = answer else { return drop(self.remove(number)) };
        let answer = LiveUpdate::new(index, reply);
        if subscription.key.1 == Audience::of(&reads, id, &caller) {
            self.follow_clock(number, reads.clock.then_some(time_ms));
            return self.answered(number, answer, reads);
        }
        for query in self.remove(number).into_values() {
            // Without this, a query that changes sides with each run would never be answered.
            if query.id == id || query.caller == caller && !reads.random {
                query.send(&answer);
            }
            let audience = Audience::of(&reads, query.id, &query.caller);
            self.subscribe(query, audience);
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

    fn answered(&mut self, number: u64, mut answer: LiveUpdate, reads: ReadSet) {
        let Some(subscription) = self.subscriptions.get_mut(&number) else { return };
        let reads = self.reads.to_watch(reads, &subscription.reads);
        let is_outdated = self.recent.may_affect(&reads, answer.index);
        if is_outdated {
            self.outdated.insert(number);
        }
        if subscription.reads != reads {
            self.reads.remove(number, &subscription.reads);
            self.reads.add(number, &reads);
            subscription.reads = reads;
        }
        let former = subscription.answer.take();
        self.answer_bytes = self.answer_bytes + answer.size_bytes() - former.as_ref().map_or(0, LiveUpdate::size_bytes);
        let unchanged = former.filter(|former| former.reply == answer.reply);
        let has_changed = unchanged.is_none();
        if let Some(former) = unchanged {
            answer = LiveUpdate { index: answer.index, ..former };
        }
        let answer = subscription.answer.insert(answer);
        if self.answer_bytes > MAX_ANSWER_BYTES {
            let reason = "the answers to this cluster's live queries are too large for this node: ask for less";
            return self.remove(number).into_values().for_each(|query| query.refuse(reason));
        }
        if has_changed {
            subscription.clients.values().for_each(|query| query.send(answer));
        } else {
            let newcomers = subscription.newcomers.iter().filter_map(|id| subscription.clients.get(id));
            newcomers.for_each(|query| query.send(answer));
        }
        // An outdated answer might be older than the one that a newcomer has.
        if !is_outdated {
            subscription.newcomers.clear();
        }
    }
}
