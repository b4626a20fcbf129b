//! The programs that share the client in a simulation, and the promises that they check.
//!
//! Without a fault, no call may fail. Otherwise each program continues until it has succeeded after the last fault.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cluster::{number_in, payload, query};
use super::testbed::{GENEROUS_TIMEOUT, Testbed, beside_tick};
use crate::client::{LightSession, Session, SessionError, SessionFailure, Start};
use crate::types::Index;

/// Drops the futures of followers. It is shorter than any round trip.
const TICK: Duration = Duration::from_millis(80);

/// The timeout of sessions in runs with faults, some of which outlast it.
pub(super) const SHORT_SESSION_TIMEOUT: Duration = Duration::from_secs(4);

/// What must occur in some runs, or else the checks have too little to check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    CallDropped,
    WriteResent,
    WriteUnknown,
    WriteNotApplied,
    SessionExpired,
    LeaseReleased,
    LeaseLost,
}

impl Event {
    pub(super) const ALL: [Self; 7] = [
        Self::CallDropped,
        Self::WriteResent,
        Self::WriteUnknown,
        Self::WriteNotApplied,
        Self::SessionExpired,
        Self::LeaseReleased,
        Self::LeaseLost,
    ];
}

/// The one call of a run that has a large request or answer. A large write is also a large page of events.
#[derive(Clone, Copy, Debug)]
pub(super) enum LargeCall {
    SessionWrite,
    SessionQuery,
    WriteOnce,
    Query,
}

impl LargeCall {
    pub(super) const ALL: [Self; 4] = [Self::SessionWrite, Self::SessionQuery, Self::WriteOnce, Self::Query];
}

/// What the client has said about a write.
#[derive(Clone, Copy, Debug)]
enum Outcome {
    Applied(Index),
    NotApplied,
    Unknown,
}

struct Write {
    id: u64,
    outcome: Outcome,
}

pub(super) struct Workload {
    testbed: Arc<Testbed>,
    is_calm: bool,
    have_faults_ended: watch::Sender<bool>,
    /// The index of the last write, once there will be no other.
    last_index: OnceLock<Index>,
    next_id: AtomicU64,
    writes: Mutex<Vec<Write>>,
    events: Mutex<Vec<Event>>,
}

impl Workload {
    pub(super) fn new(testbed: Arc<Testbed>, is_calm: bool) -> Arc<Self> {
        Arc::new(Self {
            testbed,
            is_calm,
            have_faults_ended: watch::Sender::new(false),
            last_index: OnceLock::new(),
            next_id: 1.into(),
            writes: Mutex::default(),
            events: Mutex::default(),
        })
    }

    pub(super) fn end_faults(&self) {
        self.have_faults_ended.send_replace(true);
    }

    pub(super) async fn run(self: Arc<Self>, large_call: LargeCall, large_bytes: usize, seed: u64) -> Vec<Event> {
        let mut seeds = ChaCha8Rng::seed_from_u64(seed);
        let mut rng = || ChaCha8Rng::seed_from_u64(seeds.random());
        let mut callers = JoinSet::new();
        callers.spawn(Arc::clone(&self).call_in_sessions(rng()));
        callers.spawn(Arc::clone(&self).call_in_light_session(rng()));
        callers.spawn(Arc::clone(&self).call_in_light_session(rng()));
        callers.spawn(Arc::clone(&self).make_large_call(large_call, large_bytes, rng()));
        callers.spawn(Arc::clone(&self).contend_for_lock(rng()));
        callers.spawn(Arc::clone(&self).contend_for_lock(rng()));
        let mut followers = JoinSet::new();
        followers.spawn(Arc::clone(&self).follow_query());
        followers.spawn(Arc::clone(&self).follow_events());
        followers.spawn(Arc::clone(&self).follow_live_query());

        let callers = async {
            callers.join_all().await;
            // Writes whose callers have given up may still be on their way.
            sleep(Duration::from_secs(1)).await;
            let index = self.testbed.cluster.update(|cluster| cluster.write(payload(0, 0), None));
            self.last_index.set(index).unwrap();
        };
        tokio::join!(callers, followers.join_all());

        for Write { id, outcome } in self.writes.lock().unwrap().iter() {
            let indexes = self.indexes_of(*id);
            let is_true = match outcome {
                Outcome::Applied(index) => indexes == [*index],
                Outcome::NotApplied => indexes.is_empty(),
                Outcome::Unknown => indexes.len() <= 1,
            };
            assert!(is_true, "write {id} was reported as {outcome:?}, and is in the log at {indexes:?}");
        }
        self.events.lock().unwrap().clone()
    }

    /// Submits a few writes at a time, drops the answers to some, and reads.
    async fn call_in_sessions(self: Arc<Self>, mut rng: ChaCha8Rng) {
        loop {
            let session = self.open_session().await;
            let mut ids = Vec::new();
            let ended = loop {
                let is_last = self.pause(&mut rng).await;
                match self.submit_and_read(&session, &mut ids, &mut rng).await {
                    Ok(()) if !is_last => {}
                    result => break result,
                }
            };

            // Whatever has run is a prefix of what was submitted, in that order.
            let indexes: Vec<_> = ids.iter().map(|id| self.indexes_of(*id).pop().unwrap_or(Index(u64::MAX))).collect();
            assert!(indexes.is_sorted(), "the writes {ids:?} of a session are in the log at {indexes:?}");
            let Err(failure) = ended else { return };
            assert!(matches!(failure, SessionFailure::Ended(_) | SessionFailure::Unknown(_)), "{failure:?}");
            self.tolerate(failure);
            self.note(Event::SessionExpired);
        }
    }

    async fn submit_and_read(
        &self,
        session: &Session,
        ids: &mut Vec<u64>,
        rng: &mut ChaCha8Rng,
    ) -> Result<(), SessionFailure> {
        for _ in 0..rng.random_range(0..3) {
            let id = self.new_id();
            ids.push(id);
            self.report(id, Outcome::Unknown);
            drop(session.submit(payload(id, rng.random_range(0..500))).await?);
        }
        let id = self.new_id();
        ids.push(id);
        self.write_in_session(session, id, 0).await?;
        self.read(0, |request| session.query(request)).await
    }

    async fn write_in_session(&self, session: &Session, id: u64, size_bytes: usize) -> Result<(), SessionFailure> {
        let written = session.write(payload(id, size_bytes)).await;
        let outcome = match &written {
            Ok(written) => Outcome::Applied(written.index),
            Err(SessionFailure::Unknown(_) | SessionFailure::Unanswered { .. }) => Outcome::Unknown,
            Err(_) => Outcome::NotApplied,
        };
        self.report(id, outcome);
        written.map(drop)
    }

    /// Writes with and without request IDs, reads, and drops some of those calls.
    async fn call_in_light_session(self: Arc<Self>, mut rng: ChaCha8Rng) {
        // Many faults outlast the short timeout.
        let request_timeout = if self.is_calm { GENEROUS_TIMEOUT } else { Duration::from_millis(1500) };
        let session = self.testbed.light_session(request_timeout);
        loop {
            let is_last = self.pause(&mut rng).await;
            let id = self.new_id();
            let has_request_id = rng.random();
            let calls = async {
                self.report(id, Outcome::Unknown);
                self.write_lightly(&session, id, 0, has_request_id).await?;
                self.read(0, |request| session.query(request)).await
            };

            let limit = if rng.random_ratio(1, 5) { rng.random_range(0..200) } else { u32::MAX.into() };
            match timeout(Duration::from_millis(limit), calls).await {
                Ok(Ok(())) if is_last => return,
                Ok(Ok(())) => {}
                Ok(Err(error)) => self.tolerate(error),
                Err(_) => self.note(Event::CallDropped),
            }
        }
    }

    async fn write_lightly(
        &self,
        session: &LightSession,
        id: u64,
        size_bytes: usize,
        has_request_id: bool,
    ) -> Result<(), SessionError> {
        let data = payload(id, size_bytes);
        let written =
            if has_request_id { session.write_once(&id.to_string(), data).await } else { session.write(data).await };
        match &written {
            Ok(written) => self.report(id, Outcome::Applied(written.index)),
            Err(SessionError::Unknown(_)) => self.note(Event::WriteUnknown),
            Err(_) => {
                self.report(id, Outcome::NotApplied);
                self.note(Event::WriteNotApplied);
            }
        }
        written.map(drop)
    }

    async fn make_large_call(self: Arc<Self>, call: LargeCall, size_bytes: usize, mut rng: ChaCha8Rng) {
        let light = self.testbed.light_session(GENEROUS_TIMEOUT);
        loop {
            self.pause(&mut rng).await;
            let id = self.new_id();
            let failure = match call {
                LargeCall::SessionWrite => {
                    self.write_in_session(&self.open_session().await, id, size_bytes).await.err()
                }
                LargeCall::SessionQuery => {
                    let session = self.open_session().await;
                    self.read(size_bytes, |request| session.query(request)).await.err()
                }
                // The timeout outlasts all faults, and only a session can end.
                LargeCall::WriteOnce => return self.write_lightly(&light, id, size_bytes, true).await.unwrap(),
                LargeCall::Query => return self.read(size_bytes, |request| light.query(request)).await.unwrap(),
            };
            let Some(failure) = failure else { return };
            self.tolerate(failure);
        }
    }

    /// Checks that an answer reflects all writes that were applied before its query began.
    async fn read<E, F>(&self, answer_bytes: usize, ask: impl FnOnce(Bytes) -> F) -> Result<(), E>
    where
        F: Future<Output = Result<Bytes, E>>,
    {
        let applied = self.testbed.cluster.get().index();
        let answer = ask(query(self.new_id(), answer_bytes)).await?;
        assert!(number_in(&answer) >= applied.0, "a stale read");
        assert!(answer.len() >= answer_bytes, "the answer to another query");
        Ok(())
    }

    /// The cluster grants the lock to one at a time. So no two hold it, if each lease ends before the cluster's grant.
    async fn contend_for_lock(self: Arc<Self>, mut rng: ChaCha8Rng) {
        let locks = self.testbed.locks().with_timeout(self.session_timeout());
        let cluster = &self.testbed.neighbor;
        loop {
            let is_last = self.pause(&mut rng).await;
            let lease = match locks.acquire("door").await {
                Ok(lease) => lease,
                Err(error) => {
                    self.tolerate(error);
                    continue;
                }
            };

            // Most leases are kept through the faults.
            let is_brief = rng.random_ratio(1, 4);
            let mut have_faults_ended = self.have_faults_ended.subscribe();
            tokio::select! {
                biased;
                () = cluster.wait_until(|cluster| cluster.lock_token() != Some(lease.token())) => {
                    assert!(!lease.is_held(), "the lease is held after the cluster has ended it");
                }
                () = lease.lost() => {}
                () = sleep(Duration::from_millis(300)), if is_brief => {}
                _ = have_faults_ended.wait_for(|have_ended| *have_ended) => {}
            }
            if !lease.is_held() {
                self.tolerate("the lease is lost");
                self.note(Event::LeaseLost);
                continue;
            }

            match lease.release().await {
                Ok(()) if is_last => return,
                Ok(()) => self.note(Event::LeaseReleased),
                Err(failure) => self.tolerate(failure),
            }
        }
    }

    async fn follow_query(self: Arc<Self>) {
        let mut seen = None;
        loop {
            let session = self.open_session().await;
            let mut follow = session.follow(query(0, 0));
            let failure = loop {
                match beside_tick!(TICK, follow.next()) {
                    Ok(answer) if self.is_last(answer.index) => return,
                    Ok(answer) => assert!(seen.replace(answer.index) <= Some(answer.index), "an older answer"),
                    Err(failure) => break failure,
                }
            };
            self.tolerate(failure);
        }
    }

    async fn follow_events(self: Arc<Self>) {
        let mut events = self.testbed.light_session(GENEROUS_TIMEOUT).events("writes", Start::Oldest).await.unwrap();
        for index in 1.. {
            let entry = beside_tick!(TICK, events.next()).unwrap();
            assert_eq!(entry.index, Index(index), "a gap or a duplicate");
            assert!(entry.events[..] == self.testbed.cluster.get().log[index as usize - 1..][..1]);
            if self.is_last(entry.index) {
                return;
            }
        }
    }

    async fn follow_live_query(self: Arc<Self>) {
        let mut live = self.testbed.live(0).await;
        let mut seen = None;
        while seen.is_none_or(|index| !self.is_last(index)) {
            let answer = beside_tick!(TICK, live.next()).unwrap();
            assert!(seen.replace(answer.index) < Some(answer.index), "an older answer, or the same again");
        }
    }

    async fn open_session(&self) -> Session {
        loop {
            match self.testbed.session(self.session_timeout()).await {
                Ok((session, _)) => return session,
                Err(failure) => self.tolerate(failure),
            }
        }
    }

    fn session_timeout(&self) -> Duration {
        if self.is_calm { Duration::from_secs(10) } else { SHORT_SESSION_TIMEOUT }
    }

    /// Waits before a call, and returns whether the faults have ended.
    async fn pause(&self, rng: &mut ChaCha8Rng) -> bool {
        sleep(Duration::from_millis(rng.random_range(0..2000))).await;
        *self.have_faults_ended.borrow()
    }

    fn is_last(&self, index: Index) -> bool {
        self.last_index.get().is_some_and(|last| index >= *last)
    }

    fn indexes_of(&self, id: u64) -> Vec<Index> {
        let cluster = self.testbed.cluster.get();
        (1..).zip(&cluster.log).filter(|(_, data)| number_in(data) == id).map(|(index, _)| Index(index)).collect()
    }

    fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    fn report(&self, id: u64, outcome: Outcome) {
        self.writes.lock().unwrap().push(Write { id, outcome });
    }

    fn note(&self, event: Event) {
        self.events.lock().unwrap().push(event);
    }

    fn tolerate(&self, failure: impl Debug) {
        assert!(!self.is_calm, "a failure without a fault: {failure:?}");
    }
}
