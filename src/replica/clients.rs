//! Requests of clients without a session, and their answers.

use std::time::Duration;

use bytes::Bytes;

use crate::access::{Access, SharedClaims};
use crate::feature_level::FeatureLevel;
use crate::machine::{Command, Outcome};
use crate::protocol::{CommandError, RequestError};
use crate::raft::{ProposeError, Upgrade};
use crate::replica::admission::Crash;
use crate::replica::reads::QueryMachineState;
use crate::replica::writes::{NewWrite, SettledWrite, Waiter};
use crate::replica::{Answer, Now, Origin, Query, QueryAnswer, QueryTime, Replica, Requester, Ticket, Wanted};
use crate::types::{Index, PeerId};

impl Replica {
    /// Queues a client's write, which [`Replica::effects`] proposes once it is admitted. `data` is an encoded
    /// [`Command`]. Administration has no `origin`, and does not wait for admission.
    pub fn write(&mut self, ticket: Ticket, origin: Option<Origin>, data: Bytes, deadline_ms: u64) {
        if !self.raft.is_leader() {
            // Wake a quiescent peer so that it checks on its leader, which might be the node that redirected the client
            // here.
            self.wake();
            let leader = self.leader();
            return self.refuse(ticket, RequestError::NotLeader { leader });
        }

        if origin.is_some() {
            self.activities.of_commands().note(origin, self.clock.now_ms);
        }
        if let Err(error) = self.writes.add(NewWrite { waiter: Waiter::Client(ticket), origin, data, deadline_ms }) {
            self.refuse(ticket, error);
        }
    }

    /// Queues a command with a request ID, like [`write`](Self::write).
    pub fn write_once(&mut self, ticket: Ticket, origin: Option<Origin>, data: Bytes, deadline_ms: u64) {
        match self.require_level(FeatureLevel::REQUEST_IDS, "writes with request IDs") {
            Ok(()) => self.write(ticket, origin, data, deadline_ms),
            Err(error) => self.refuse(ticket, error),
        }
    }

    /// Queues a command that has claims or an anonymous caller, like [`write`](Self::write).
    pub fn write_with_caller(&mut self, ticket: Ticket, origin: Option<Origin>, data: Bytes, deadline_ms: u64) {
        match self.require_callers() {
            Ok(()) => self.write(ticket, origin, data, deadline_ms),
            Err(error) => self.refuse(ticket, error),
        }
    }

    /// How many writes wait in front of the log.
    #[must_use]
    pub fn waiting_writes(&self) -> usize {
        self.writes.waiting()
    }

    /// Refuses the writes that wait for admission and whose clients have gone.
    pub fn shed_abandoned_writes(&mut self, has_gone: impl Fn(Ticket) -> bool) {
        let mut settled = Vec::new();
        self.writes.shed(|write| matches!(write.waiter, Waiter::Client(ticket) if has_gone(ticket)), &mut settled);
        self.settle(settled);
    }

    /// Checks that the log may contain claims and anonymous callers. Older versions cannot read the former, and would
    /// give the latter the default access.
    pub(super) fn require_callers(&self) -> Result<(), RequestError> {
        self.require_level(FeatureLevel::DESCRIPTIONS, "calls with claims and anonymous calls")
    }

    /// Checks the feature level for `what`. Only a leader can tell, and other peers refuse writes anyway.
    fn require_level(&self, needs: FeatureLevel, what: &str) -> Result<(), RequestError> {
        match self.check_level(needs) {
            Err(_) if !self.raft.is_leader() => Ok(()),
            Err(refusal) if self.is_held_back_from(needs) => {
                Err(RequestError::Invalid { reason: format!("{what} are not possible yet: {refusal}") })
            }
            // A new cluster does not yet know which level its members support.
            Err(_) => Err(RequestError::Overloaded),
            Ok(()) => Ok(()),
        }
    }

    /// Queues a command that requires a feature level, like [`write`](Self::write). If the cluster lacks it, the answer
    /// is [`UpgradeRefusal::NotYet`](crate::protocol::UpgradeRefusal::NotYet).
    pub fn write_at_level(
        &mut self,
        ticket: Ticket,
        origin: Option<Origin>,
        data: Bytes,
        needs: FeatureLevel,
        deadline_ms: u64,
    ) {
        match self.check_level(needs) {
            Err(refusal) if self.raft.is_leader() => self.refuse(ticket, RequestError::NotUpgraded(refusal)),
            _ => self.write(ticket, origin, data, deadline_ms),
        }
    }

    /// Immediately proposes to upgrade the machine to another component.
    pub fn upgrade(&mut self, ticket: Ticket, upgrade: Upgrade, deadline_ms: u64, now: Now) {
        if self.raft.is_leader()
            && let Err(refusal) = self.check_level(FeatureLevel::UPGRADES)
        {
            return self.refuse(ticket, RequestError::NotUpgraded(refusal));
        }

        match self.raft.propose_upgrade(upgrade, now.wall_ms) {
            Ok(index) => self.writes.wait_at(Waiter::Client(ticket), (index, self.raft.term()), deadline_ms),
            Err(ProposeError::TooMuchUncommitted | ProposeError::Transferring { .. }) => {
                self.refuse(ticket, RequestError::Overloaded);
            }
            Err(ProposeError::NotLeader { .. }) => {
                let leader = self.leader();
                self.refuse(ticket, RequestError::NotLeader { leader });
            }
        }
    }

    /// Immediately proposes a hand-over for which no client waits. Returns its entry, unless the log does not take it.
    pub fn propose_hand_over(&mut self, now: Now) -> Option<Index> {
        self.check_level(FeatureLevel::HAND_OVERS).ok()?;
        self.raft.propose(vec![Command::HandOver { by: None }.encode()], now.wall_ms).ok()?;
        Some(self.raft.last_index())
    }

    /// Makes writes wait in front of the log, or lets them continue. Their deadlines still apply.
    pub fn hold_writes(&mut self, is_held: bool) {
        self.holds_writes = is_held;
    }

    /// Queues a read for a client without a session. See [`Query::client`] for `client`.
    pub fn query(&mut self, ticket: Ticket, client: Option<String>, wanted: Wanted, deadline_ms: u64) {
        let origin = Origin::new(client.as_deref(), 0);
        self.query_with_claims(ticket, origin, (client, SharedClaims::default()), wanted, deadline_ms);
    }

    /// Like [`query`](Self::query), with its origin and the claims of the client's token.
    pub fn query_with_claims(
        &mut self,
        ticket: Ticket,
        origin: Origin,
        (client, claims): (Option<String>, SharedClaims),
        wanted: Wanted,
        deadline_ms: u64,
    ) {
        if self.quarantine().is_some() {
            self.refuse(ticket, RequestError::Quarantined);
        } else if self.stale_by().is_some() && !self.raft.is_leader() && matches!(wanted, Wanted::Answer(_)) {
            let leader = self.leader();
            self.refuse(ticket, RequestError::NotLeader { leader });
        } else if let Some(leader) = self.quicker_leader(client.as_deref(), &wanted) {
            self.want_query_machine();
            self.refuse(ticket, RequestError::NotLeader { leader: Some(leader) });
        } else if self.reads.len() >= Self::MAX_WAITING {
            self.refuse(ticket, RequestError::Overloaded);
        } else {
            self.activities.of_queries().note(Some(origin), self.clock.now_ms);
            let requester = Requester::Client(ticket);
            self.reads.add(Query {
                requester,
                origin,
                client,
                claims,
                session: None,
                wanted,
                deadline_ms,
                time: QueryTime::Recent,
            });
        }
    }

    /// Reports whether a query would wait long for a copy of the state. A follower then sends readers to its leader, which
    /// usually has such a copy, and has one built for later readers. The driver calls this at each tick.
    pub fn set_query_machine_missing(&mut self, is_missing: bool) {
        self.reads.query_machine = match self.reads.query_machine {
            _ if !is_missing => QueryMachineState::Ready,
            QueryMachineState::Wanted => QueryMachineState::Wanted,
            _ => QueryMachineState::Missing,
        };
    }

    /// The leader, if this peer follows it and would have to copy a large state for this request. A request that does not
    /// reach the backend needs no copy, and must not cause one.
    fn quicker_leader(&self, client: Option<&str>, wanted: &Wanted) -> Option<PeerId> {
        if self.reads.query_machine == QueryMachineState::Ready || self.raft.is_leader() {
            return None;
        }
        let may_read = client.is_none_or(|client| self.access.list.check_client(client, Access::Read).is_ok());
        if may_read && matches!(wanted, Wanted::Answer(_)) { self.leader() } else { None }
    }

    fn want_query_machine(&mut self) {
        // A quiescent peer has no ticks, and would never learn that the machine is ready.
        self.raft.wake();
        if self.reads.query_machine == QueryMachineState::Missing {
            self.reads.query_machine = QueryMachineState::Wanted;
        }
    }

    /// Sends waiting readers to other peers, if this one is cut off in either direction or its disk hangs.
    pub(super) fn redirect_held_up_reads(&mut self) {
        let is_unanswered = self.reads.tick(self.clock.tick_ms) >= self.clock.election_timeout_ms;
        let is_held_up = self.raft.holds_up_reads() || is_unanswered && !self.raft.is_leader();
        if !is_held_up || !self.has_reads() {
            return;
        }

        let error = self.leader().map_or(RequestError::NoLeader, |it| RequestError::NotLeader { leader: Some(it) });
        for query in self.reads.take_movable() {
            self.refuse_query(query.requester, error.clone());
        }
    }

    fn refuse(&mut self, ticket: Ticket, error: RequestError) {
        self.answers.push(Answer { ticket, result: Err(error) });
    }

    /// Reports that the machine had not reached the entry that these queries need. They are queued again.
    pub fn declined(&mut self, queries: Vec<Query>) {
        for query in queries {
            if let Requester::Session { stream, .. } = query.requester {
                self.streams.events.query_returned(stream);
            }
            self.reads.declined(query);
        }
    }

    /// Reports that a query has killed an instance. `cost` estimates the time of the query and of the rebuild. The driver
    /// then [declines](Self::declined) the origin's other queries, so that they can wait here if this keeps happening.
    pub fn query_crashed(&mut self, origin: Origin, cost: Duration) {
        let cost_ms = u64::try_from(cost.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
        self.reads.crashed(Crash { origin, since_ms: self.clock.now_ms, cost_ms }, self.activities.of_queries());
    }

    /// Reports whether queries run on the instance that applies commands, so that a crash of either delays both.
    pub fn set_instance_shared(&mut self, is_shared: bool) {
        self.activities.share_instance = is_shared;
    }

    /// Reports that these queries were cancelled because they timed out or their clients disconnected.
    pub fn abandoned(&mut self, queries: Vec<Query>) {
        for query in queries {
            self.reads.abandoned(&query);
            if let Some(stream) = query.stream() {
                self.streams.events.query_returned(stream);
            }
            self.refuse_query(query.requester, RequestError::Overloaded);
        }
    }

    /// Fails a query that has not run.
    pub(super) fn refuse_query(&mut self, requester: Requester, error: RequestError) {
        match requester {
            Requester::Client(ticket) => self.refuse(ticket, error),
            Requester::Session { stream, id, .. } => {
                self.pacing.forget((stream, id));
                self.streams.refuse_query(stream, id, error);
            }
        }
    }

    /// Reports the machine's answers to queries. Until then the queries count as waiting, which bounds the load on a
    /// slow machine.
    pub fn answered(&mut self, answers: Vec<QueryAnswer>) {
        for mut answer in answers {
            // Check before holding an answer too, because the state that it reflects might be replaced in the meantime.
            self.check_state(&mut answer);
            if let Some(answer) = self.reads.answered(answer) {
                self.answer_read(answer);
            }
        }
    }

    /// Delivers the answers of early reads that are now confirmed.
    pub(super) fn answer_early_reads(&mut self, answers: Vec<QueryAnswer>) {
        for mut answer in answers {
            self.check_state(&mut answer);
            self.answer_read(answer);
        }
    }

    /// Turns an answer into an error if it reflects a state that clients must not see.
    fn check_state(&self, answer: &mut QueryAnswer) {
        if self.divergence.is_suspect() {
            answer.result = Err(RequestError::Quarantined);
        } else if answer.index > self.applied {
            // The machine has retried an entry on which no verdict is known yet.
            answer.result = Err(RequestError::Overloaded);
        }
    }

    fn answer_read(&mut self, QueryAnswer { requester, index, result }: QueryAnswer) {
        assert!(result.is_err() || index <= self.applied, "clients see only entries that are reported as applied");
        match requester {
            Requester::Client(ticket) => {
                let result = result.map(|answer| (index, answer.reply));
                self.answers.push(Answer { ticket, result });
            }
            Requester::Session { stream, id, watch } => self.session_answered(stream, id, watch, index, result),
        }
    }

    /// Answers the clients whose writes have settled.
    pub(super) fn settle(&mut self, settled: impl IntoIterator<Item = SettledWrite>) {
        for SettledWrite { waiter, result } in settled {
            match waiter {
                Waiter::Client(ticket) => {
                    // The reply to a retried write carries the index of the entry that originally ran it.
                    let result = result.map(|(index, outcome)| match outcome {
                        Outcome::WrittenBefore { index, reply } => (index, Outcome::Written(reply)),
                        outcome => (index, outcome),
                    });

                    let result = result.and_then(|(index, outcome)| match outcome {
                        Outcome::Written(Ok(reply)) => Ok((index, Ok(reply))),
                        Outcome::Written(Err(CommandError::Refused(reason))) => Ok((index, Err(reason))),
                        Outcome::Written(Err(CommandError::Fault(fault))) => {
                            Err(RequestError::Skipped { index, fault })
                        }
                        Outcome::Written(Err(CommandError::Denied(denied))) | Outcome::Denied(denied) => {
                            Err(RequestError::AccessDenied(denied))
                        }
                        Outcome::AccessSet(_)
                        | Outcome::SettingsChanged(_)
                        | Outcome::TimerChanged
                        | Outcome::HandedOver
                        | Outcome::Level(_) => Ok((index, Ok(Bytes::new()))),
                        Outcome::NoSuchTimer => Ok((index, Err("there is no such timer".to_owned()))),
                        Outcome::SettingsNotChanged(reason) => Ok((index, Err(reason))),
                        Outcome::AccessNotSet(refusal) => Err(RequestError::AccessNotSet(refusal)),
                        Outcome::Upgraded { version, .. } => Ok((index, Ok(version.into()))),
                        Outcome::NotUpgraded(refusal) => Err(RequestError::NotUpgraded(refusal)),
                        other => unreachable!("a write without a session came to {other:?}"),
                    });

                    self.answers.push(Answer { ticket, result });
                }
                Waiter::Opening(_)
                | Waiter::Session(..)
                | Waiter::Dropped(..)
                | Waiter::Closing(_)
                | Waiter::Expiring(_) => {
                    self.session_settled(waiter, result);
                }
            }
        }
    }
}
