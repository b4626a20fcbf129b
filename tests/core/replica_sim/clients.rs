//! Clients without sessions: the requests that they send and the checks on the answers.

use bytes::Bytes;
use rand::RngExt;
use rand::seq::IteratorRandom;
use zraft::access::{Access, AccessList, AccessRefusal};
use zraft::feature_level::FeatureLevel;
use zraft::machine::{BackendReply, Command};
use zraft::protocol::{CommandError, RequestError};
use zraft::replica::{Origin, Ticket, Wanted};
use zraft::types::{Digest, Incarnation, Index, PeerId};

use super::backend::{ALL_KEYS, KeyState, is_refused, key_of, words};
use super::history::{Call, OperationId};
use super::{CLIENTS, HEALED_STEPS, STEP_MS, Sim, seats};

/// Maximum number of outstanding requests per client.
const MAX_OUTSTANDING: usize = 4;

/// A client's request that has not been answered.
pub struct PendingRequest {
    client: usize,
    pub node: Incarnation,
    pub deadline_ms: u64,
    pub request: ClientRequest,
}

#[derive(Clone, Copy)]
pub enum ClientRequest {
    Write {
        number: u64,
        operation: Option<OperationId>,
    },
    /// The answer must include all entries up to `floor`.
    Read {
        floor: Index,
        /// The earliest time that the answer may carry.
        earliest_ms: u64,
        key: u8,
        operation: Option<OperationId>,
    },
    SetAccess {
        expected: Index,
    },
    Upgrade {
        from: Digest,
        to: Digest,
    },
    /// The administrator's command at this position among all that it has sent.
    Administer {
        position: usize,
    },
}

/// The client that writes with request IDs and retries unanswered writes.
const REPEATING_CLIENT: usize = 1;
/// The client whose writes to a service always have claims, even if the cluster cannot take them yet.
const TOKEN_CLIENT: usize = 2;

impl Sim {
    pub(super) fn run_client(&mut self, client: usize) {
        if !self.rng.random_bool(self.request_rate) {
            return;
        }
        let outstanding = self.waiting.values().filter(|waiting| waiting.client == client).count();
        if outstanding >= MAX_OUTSTANDING {
            return;
        }
        if self.down.contains(&self.targets[client]) || self.rng.random_bool(0.02) {
            self.count("client: asks another node");
            self.targets[client] = self.any_node();
        }
        for _ in 0..self.rng.random_range(1..=MAX_OUTSTANDING - outstanding) {
            if self.rng.random_bool(0.02) {
                self.ask_access(client, self.targets[client]);
            } else if self.rng.random_bool(0.6) && self.history.may_append(key_of(self.tickets + 1, false)) {
                self.ask_write(client, self.targets[client]);
            } else {
                let any = self.any_node();
                let node = if self.rng.random() { any } else { self.targets[client] };
                self.ask_read(client, node);
            }
        }
    }

    pub(super) fn any_node(&mut self) -> Incarnation {
        self.nodes.keys().copied().choose(&mut self.rng).expect("a node")
    }

    pub(super) fn ask(&mut self, client: usize, node: Incarnation, request: ClientRequest) -> (Ticket, u64) {
        let timeout_steps = match self.is_healed {
            true => HEALED_STEPS,
            false if matches!(request, ClientRequest::Administer { .. }) => self.rng.random_range(1..200),
            // Long enough for a deposed leader to get a snapshot meanwhile.
            false if self.rng.random_bool(0.4) => self.rng.random_range(200..300),
            false => self.rng.random_range(1..60),
        };
        let deadline_ms = self.clock_ms(node) + STEP_MS * timeout_steps;
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.waiting.insert(ticket, PendingRequest { client, node, deadline_ms, request });
        (ticket, deadline_ms)
    }

    pub(super) fn ask_write(&mut self, client: usize, node: Incarnation) {
        if self.down.contains(&node) {
            return;
        }
        if client == REPEATING_CLIENT
            && let Some((number, operation)) = self.unanswered.pop()
        {
            self.count("ask: write again");
            return self.send_write(client, node, number, operation);
        }
        self.count("ask: write");
        // A forbidden call leaves its request ID unused, so its retry would count as a second run.
        while client == REPEATING_CLIENT && self.plan.runs_service && seats::needs_role(self.tickets + 1) {
            self.tickets += 1;
        }
        let number = self.tickets + 1;
        let is_checked = !is_refused(number) && !self.plan.runs_service;
        let operation = is_checked.then(|| self.history.call(key_of(number, false), Call::Append(number)));
        self.send_write(client, node, number, operation);
    }

    fn send_write(&mut self, client: usize, node: Incarnation, number: u64, operation: Option<OperationId>) {
        let (ticket, deadline_ms) = self.ask(client, node, ClientRequest::Write { number, operation });
        let data = self.plan.command(number, false);
        let origin = Some(Origin::new(Some(&name_of(client)), 0));
        let claims = || seats::claims(ticket.0).into();
        // Client 0 bypasses the access check.
        let write = match client {
            0 => Command::Write { data },
            REPEATING_CLIENT => {
                let identity = format!("zraft://client/{}", name_of(client));
                let command = Command::WriteOnce { identity, id: number.to_string(), data };
                let command = if self.takes_claims(node) { command.with_claims(&claims()) } else { command };
                return self.replica(node).write_once(ticket, origin, command.encode(), deadline_ms);
            }
            TOKEN_CLIENT if self.plan.runs_service => {
                let command = Command::WriteBy { client: name_of(client), data }.with_claims(&claims());
                return self.replica(node).write_with_caller(ticket, origin, command.encode(), deadline_ms);
            }
            _ => Command::WriteBy { client: name_of(client), data },
        };
        self.replica(node).write(ticket, origin, write.encode(), deadline_ms);
    }

    pub(super) fn takes_claims(&self, node: Incarnation) -> bool {
        self.plan.runs_service && self.nodes[&node].replica.feature_level() >= FeatureLevel::DESCRIPTIONS
    }

    /// Restricts some clients to reading, as an administrator would.
    fn ask_access(&mut self, client: usize, node: Incarnation) {
        if self.down.contains(&node) {
            return;
        }
        self.count("ask: access");
        let readers: Vec<_> = (0..CLIENTS).filter(|_| self.rng.random_bool(0.05)).collect();
        let named = readers.into_iter().map(|reader| (name_of(reader), Access::Read)).collect();
        let expected = self.access_set_at;
        let command = Command::SetAccess { by: None, expected, list: AccessList { named, ..AccessList::default() } };
        let (ticket, deadline_ms) = self.ask(client, node, ClientRequest::SetAccess { expected });
        self.replica(node).write(ticket, None, command.encode(), deadline_ms);
    }

    pub(super) fn ask_read(&mut self, client: usize, node: Incarnation) {
        if self.down.contains(&node) {
            return;
        }
        self.count("ask: read");
        let floor = self.oracle.known();
        let key = ALL_KEYS.into_iter().choose(&mut self.rng).expect("some key");
        let is_checked = key < key_of(0, true) && !self.plan.runs_service;
        let operation = is_checked.then(|| self.history.call(key, Call::Read));
        let is_present = self.plan.runs_service
            && seats::reads_clock(key)
            && self.replica(node).feature_level() >= FeatureLevel::PRESENT_TIME;
        let earliest_ms = if is_present { self.earliest_wall_ms() - 1_000 } else { 0 };
        let (ticket, deadline_ms) = self.ask(client, node, ClientRequest::Read { floor, earliest_ms, key, operation });
        let request = self.plan.request(&[key]);
        self.replica(node).query(ticket, None, Wanted::Answer(request), deadline_ms);
    }

    fn take_waiting(&mut self, ticket: Ticket, node: Incarnation) -> PendingRequest {
        let waiting = self.waiting.remove(&ticket).unwrap_or_else(|| panic!("{ticket:?} is answered twice"));
        assert_eq!(waiting.node, node, "{ticket:?} is answered by a replica that was not asked");
        waiting
    }

    pub(super) fn on_answer(
        &mut self,
        node: Incarnation,
        ticket: Ticket,
        result: Result<(Index, BackendReply), RequestError>,
    ) {
        let waiting = self.take_waiting(ticket, node);
        let is_from_diverged = self.nodes.get_mut(&node).expect("a node").is_from_diverged(ticket);
        if is_from_diverged
            && matches!(result, Ok(_) | Err(RequestError::Skipped { .. } | RequestError::AccessDenied(_)))
        {
            // A diverged machine could have given any answer.
            return self.on_nothing(waiting);
        }
        let error = match (waiting.request, result) {
            (ClientRequest::Write { number, operation }, Ok((index, reply))) => {
                self.count(if reply.is_ok() { "write: answered" } else { "write: refused" });
                if let (Some(operation), Ok(reply)) = (operation, &reply) {
                    self.history.returned(operation, KeyState::of(&words(reply)));
                }
                return self.oracle.acknowledged(number, index, &reply.map_err(CommandError::Refused));
            }
            (ClientRequest::Read { floor, earliest_ms, key, operation }, Ok((index, reply))) => {
                let reply = reply.expect("numbers refuse no query");
                operation.into_iter().for_each(|read| self.history.returned(read, KeyState::of(&words(&reply)[2..])));
                let time_ms = words(&self.plan.answer(reply.clone()))[1];
                assert!(time_ms >= earliest_ms, "a query has the time {time_ms}, more than a second ago");
                return self.on_read(node, floor, index, key, &reply);
            }
            (ClientRequest::Write { number, operation }, Err(RequestError::Skipped { index, fault })) => {
                self.count("write: skipped by a verdict");
                operation.into_iter().for_each(|write| self.history.nothing(write));
                return self.oracle.skipped(number, index, fault);
            }
            (ClientRequest::Write { number, operation }, Err(RequestError::AccessDenied(denied))) => {
                self.count("write: denied");
                assert_eq!((denied.client, denied.needed), (name_of(waiting.client), Access::Write));
                operation.into_iter().for_each(|write| self.history.nothing(write));
                if waiting.client == REPEATING_CLIENT {
                    // If an earlier attempt had run, its reply would have been returned.
                    return self.oracle.never(number);
                }
                return self.oracle.denied(number);
            }
            (ClientRequest::SetAccess { .. }, Ok((index, _))) => {
                self.count("access: set");
                self.access_set_at = self.access_set_at.max(index);
                return self.oracle.know(index);
            }
            (
                ClientRequest::SetAccess { expected },
                Err(RequestError::AccessNotSet(AccessRefusal::Changed { now })),
            ) => {
                self.count("access: changed meanwhile");
                assert_ne!(now, expected);
                self.access_set_at = self.access_set_at.max(now);
                return;
            }
            (ClientRequest::Upgrade { to, .. }, Ok((index, _))) => {
                self.count("upgrade: answered");
                self.oracle.upgraded(index, to);
                return self.oracle.know(index);
            }
            (ClientRequest::Upgrade { from, to }, Err(RequestError::NotUpgraded(refusal))) => {
                return self.on_not_upgraded(from, to, &refusal);
            }
            (ClientRequest::Administer { position }, Ok((index, reply))) => {
                return self.on_administered(position, index, &reply);
            }
            (ClientRequest::Administer { .. }, Err(RequestError::Skipped { .. })) => {
                return self.count("settings: skipped by a verdict");
            }
            (_, Err(error)) => error,
        };
        self.on_failed(waiting, error);
    }

    /// Handles a request whose client will never learn the result unless it retries.
    pub(super) fn on_nothing(&mut self, waiting: PendingRequest) {
        match waiting.request {
            ClientRequest::Write { number, operation } if waiting.client == REPEATING_CLIENT => {
                self.unanswered.push((number, operation));
            }
            ClientRequest::Write { number, .. } => self.oracle.unknown(number),
            ClientRequest::Read { operation, .. } => operation.into_iter().for_each(|read| self.history.nothing(read)),
            ClientRequest::SetAccess { .. } | ClientRequest::Upgrade { .. } | ClientRequest::Administer { .. } => {}
        }
    }

    fn on_failed(&mut self, waiting: PendingRequest, error: RequestError) {
        let is_late = waiting.deadline_ms <= self.clock_ms(waiting.node);
        let what_is_unknown = if is_late { "write: unknown" } else { "write: skipped by a snapshot" };
        match (waiting.request, error) {
            (ClientRequest::Write { number, operation }, error) if waiting.client == REPEATING_CLIENT => {
                self.unanswered.push((number, operation));
                match error {
                    RequestError::Unknown => self.count(what_is_unknown),
                    error => self.on_refused(waiting.client, error),
                }
            }
            (ClientRequest::Write { number, .. }, RequestError::Unknown) => {
                self.count(what_is_unknown);
                self.oracle.unknown(number);
            }
            (ClientRequest::Write { number, operation }, error) => {
                operation.into_iter().for_each(|write| self.history.nothing(write));
                self.oracle.never(number);
                self.on_refused(waiting.client, error);
            }
            (ClientRequest::SetAccess { .. }, RequestError::Unknown) => self.count("access: unknown"),
            (ClientRequest::Upgrade { .. }, RequestError::Unknown) => self.count("upgrade: unknown"),
            (ClientRequest::Administer { .. }, RequestError::Unknown) => self.count("administration: unknown"),
            (ClientRequest::Administer { .. }, RequestError::AccessDenied(_)) => self.count("administration: denied"),
            (ClientRequest::Administer { .. }, RequestError::NotUpgraded(_)) => self.count("administration: not yet"),
            (
                ClientRequest::SetAccess { .. } | ClientRequest::Upgrade { .. } | ClientRequest::Administer { .. },
                error,
            ) => {
                self.on_refused(waiting.client, error);
            }
            (ClientRequest::Read { operation, .. }, error) => {
                operation.into_iter().for_each(|read| self.history.nothing(read));
                let is_refused = matches!(
                    error,
                    RequestError::Quarantined | RequestError::NotLeader { .. } | RequestError::NoLeader
                );
                assert!(is_late || is_refused, "a read was given up before its deadline");
                self.count(match error {
                    RequestError::Quarantined => "read: refused in quarantine",
                    RequestError::NotLeader { .. } => "read: redirected by a stale peer",
                    RequestError::NoLeader => "read: no leader",
                    RequestError::Overloaded => "read: overloaded",
                    error => panic!("a read failed with '{error}'"),
                });
            }
        }
    }

    fn on_refused(&mut self, client: usize, error: RequestError) {
        match error {
            RequestError::NotLeader { leader } => {
                self.count("write: not leader");
                self.targets[client] = leader.map_or_else(|| self.any_node(), |leader| incarnation(&leader));
            }
            RequestError::NotApplied => self.count("write: not applied"),
            RequestError::Overloaded => self.count("write: overloaded"),
            // Some peer runs an older version.
            RequestError::Invalid { .. } if client == REPEATING_CLIENT => self.count("write: no request IDs yet"),
            RequestError::Invalid { .. } if client == TOKEN_CLIENT => self.count("claims: not yet"),
            error => panic!("a write failed with '{error}'"),
        }
    }

    fn on_read(&mut self, node: Incarnation, floor: Index, index: Index, key: u8, reply: &Bytes) {
        self.count("read: answered");
        if !self.nodes[&node].replica.raft().is_leader() {
            self.count("read: at a follower");
        }
        self.oracle.read(floor, index, &[key], &self.plan.answer(reply.clone()));
    }
}

/// Returns a client's name in access lists.
fn name_of(client: usize) -> String {
    format!("c{client}")
}

/// Returns the incarnation of a peer. The simulation encodes it in the peer's name.
pub fn incarnation(peer: &PeerId) -> Incarnation {
    Incarnation(peer.name()[1..].parse().expect("a name is p and a number"))
}
