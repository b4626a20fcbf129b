//! The first phase of applying an entry: decides what to do for it.
//!
//! This phase also enforces write access, using the access list that is in force at the entry's index. The leader
//! cannot enforce access when it proposes the entry, because its list may be outdated: a new leader might not have
//! applied the latest list yet, and a deposed leader might not have received it. So before proposing, the leader
//! rejects only the requests that are certain to be denied (`Replica::check_access`).

use std::sync::Arc;

use bytes::Bytes;

use crate::access::{self, Access, AccessControl, AccessList, AccessRefusal};
use crate::feature_level::FeatureLevel;
use crate::machine::command::unsupported;
use crate::machine::request_ids::{Lookup, Retention};
use crate::machine::session::{Admission, Admitted, SessionCursor};
use crate::machine::step::Step;
use crate::machine::{BackendCommand, Caller, Command, Fault, Machine, Moment, Ruling, Seed, SessionTerms};
use crate::protocol::{BackendFault, HostRefusal, SessionEnd, SessionRefusal, UpgradeRefusal};
use crate::raft::{Entry, Payload, Upgrade};
use crate::types::{Index, SessionId};

impl Machine {
    /// Decides what to do for an entry, whose decoded data is `command`. Returns the step to carry out. If the entry
    /// opens a session or is a write in an open session, also returns that session's state after the entry.
    pub(super) fn decide(
        &mut self,
        entry: &Entry,
        command: Option<Command>,
        ruling: Option<&Ruling>,
    ) -> Result<(Step, Option<SessionCursor>), Fault> {
        let skipped = || match ruling {
            Some(Ruling::Skip(fault)) => Some(fault.clone()),
            Some(Ruling::Keep) | None => None,
        };
        let Some(command) = command else {
            // `Payload::Data` cannot occur here, because an entry with data always has a command.
            let step = match &entry.payload {
                Payload::Upgrade(upgrade) => self.decide_upgrade(upgrade, skipped()),
                Payload::Data(_) | Payload::Noop | Payload::Membership(_) | Payload::Verdict(_) => Step::Pass,
            };
            return Ok((step, None));
        };

        let at = Moment { index: entry.index.0, time_ms: entry.time_ms };
        if let (Some(Ruling::Skip(fault)), Some(service)) = (ruling, self.service())
            && let Some(data) = command.data()
        {
            service.record_skipped_command(data, at, fault);
        }

        let step = match command {
            Command::Write { data } => {
                let caller = caller(self.instance.reads_caller(), None, || None);
                skipped().map_or(Step::Run(BackendCommand { at, session: None, caller, data }), Step::Skip)
            }
            Command::WriteBy { client, data } => match self.access.list.check_client(&client, Access::Write) {
                Ok(()) => {
                    let caller = caller(self.instance.reads_caller(), None, || Some(&client));
                    skipped().map_or(Step::Run(BackendCommand { at, session: None, caller, data }), Step::Skip)
                }
                Err(denied) => Step::Deny(denied),
            },
            Command::WriteOnce { identity, id, data } => self.decide_once(at, identity, id, data, skipped()),
            Command::WithClaims { claims, write } => {
                let (mut step, cursor) = self.decide(entry, Some(*write), ruling)?;
                if let Some(caller) = step.command_mut().and_then(|command| command.caller.as_mut()) {
                    caller.claims = claims;
                }
                return Ok((step, cursor));
            }

            Command::OpenSession(terms) => {
                let session = SessionId(entry.index.0);
                return Ok((self.decide_open(session, terms), self.sessions.cursor(session)));
            }
            Command::SessionWrite { session, seq, acked_up_to, is_ephemeral, data } => {
                let write = SessionWrite { session, seq, acked_up_to, is_ephemeral, data };
                return Ok(self.decide_session_write(at, write, skipped()));
            }
            Command::DroppedWrite { session, seq, acked_up_to } => {
                return Ok(self.decide_dropped_write(session, seq, acked_up_to));
            }
            Command::CloseSession { session } => self.decide_end(session, SessionEnd::Closed, skipped()),
            Command::ExpireSession { session } => self.decide_end(session, SessionEnd::Expired, skipped()),

            Command::AdvanceTime => self.decide_due(None, skipped()),
            Command::RunTimers { count } => self.decide_due(Some(count), skipped()),
            Command::RaiseLevel { level } if level.is_supported() => self.raise_level(level),
            Command::RaiseLevel { level } => return Err(unsupported(format_args!("entry {}", entry.index), level)),

            Command::SetSeed { by, seed } => self.decide_seed(by.as_deref(), seed),
            Command::SetAccess { by, expected, list } => self.decide_access(entry.index, by.as_deref(), expected, list),
            Command::ChangeSettings { by, changes } => {
                self.decide_as_admin(by.as_deref(), Step::ChangeSettings(changes), skipped())
            }
            Command::HandOver { by } => self.decide_as_admin(by.as_deref(), Step::HandOver, skipped()),
            Command::ChangeTimer { by, name, action } => {
                self.decide_as_admin(by.as_deref(), Step::ChangeTimer { name, action }, skipped())
            }
            Command::Import { by, batch } => {
                let part = batch.part;
                let step = skipped().map_or(Step::Import(batch), |fault| Step::SkipImport { part, fault });
                self.decide_as_admin(by.as_deref(), step, None)
            }
            Command::Outside { by, command } => self.decide_as_admin(by.as_deref(), Step::Outside(command), skipped()),
            Command::WriteData { by, write } => self.decide_as_admin(by.as_deref(), Step::WriteData(write), skipped()),
        };
        Ok((step, None))
    }

    /// Decides what to do for a session's write. A write that the client has sent before does not run again.
    fn decide_session_write(
        &mut self,
        at: Moment,
        SessionWrite { session, seq, acked_up_to, is_ephemeral, data }: SessionWrite,
        skipped: Option<BackendFault>,
    ) -> (Step, Option<SessionCursor>) {
        let reads_caller = self.instance.reads_caller();
        let max_unacknowledged = self.genesis.settings.max_unacknowledged;
        let may_be_anonymous = self.sessions.has_anonymous();
        let admitted = self.sessions.admit(session, seq, acked_up_to, max_unacknowledged);
        let Some(Admitted { admission, cursor, terms }) = admitted else {
            return (Step::Refuse(SessionRefusal::Expired), None);
        };

        // Checking access reads the session's identity, which costs a cache miss on every write. So skip the check in
        // the usual case: the list lets every authenticated client write, and no session is anonymous.
        let check_access = || match &self.access.list {
            list if list.lets_all(Access::Write) && !may_be_anonymous => Ok(()),
            list => list.check_identity(&terms.identity, Access::Write),
        };
        let step = match admission {
            Ok(Admission::Run) => match (check_access(), skipped) {
                (Err(denied), _) => Step::DenyInSession { session, seq, denied },
                (Ok(()), _) if is_ephemeral && !self.extended.ephemeral_calls => {
                    Step::RefuseInSession { session, seq, refusal: HostRefusal::NoEphemeralCalls }
                }
                (Ok(()), Some(fault)) => Step::SkipInSession { session, seq, fault },
                (Ok(()), None) => {
                    let caller = caller(reads_caller, Some(session), || access::client_of(&terms.identity));
                    let command = BackendCommand { at, session: is_ephemeral.then_some(session.0), caller, data };
                    Step::RunInSession { session, seq, command }
                }
            },
            Ok(Admission::Duplicate) => Step::Duplicate { session, seq },
            Err(refusal) => Step::Refuse(refusal),
        };
        (step, Some(cursor))
    }

    /// Decides what to do for a session's write that the leader has dropped because it would miss its deadline. The
    /// write is refused, which uses up its sequence number. If an earlier attempt has already used that number, the
    /// client gets that attempt's reply instead.
    fn decide_dropped_write(
        &mut self,
        session: SessionId,
        seq: u64,
        acked_up_to: u64,
    ) -> (Step, Option<SessionCursor>) {
        let admitted = self.sessions.admit(session, seq, acked_up_to, self.genesis.settings.max_unacknowledged);
        let Some(Admitted { admission, cursor, .. }) = admitted else {
            return (Step::Refuse(SessionRefusal::Expired), None);
        };

        let step = match admission {
            Ok(Admission::Run) => Step::RefuseInSession { session, seq, refusal: HostRefusal::WriteDropped },
            Ok(Admission::Duplicate) => Step::Duplicate { session, seq },
            Err(refusal) => Step::Refuse(refusal),
        };
        (step, Some(cursor))
    }

    /// Decides what to do for a write with a request ID. A retry with the same ID gets the reply of the first attempt,
    /// even if the client has lost its write access since then.
    fn decide_once(
        &mut self,
        at: Moment,
        identity: String,
        id: String,
        data: Bytes,
        fault: Option<BackendFault>,
    ) -> Step {
        let evicts_own = self.level >= FeatureLevel::SETTINGS;
        let retention = Retention { ttl_ms: self.extended.request_id_ttl_ms, evicts_own };
        match self.request_ids.look_up(&identity, &id, &data, at.time_ms, retention) {
            Lookup::Ran(index, reply) => return Step::RanBefore { index, reply },
            Lookup::Refused(reason) => return Step::RefuseId(reason),
            Lookup::NewAfterEviction => self.eviction_warning.log(self.genesis.cluster, &identity, at.time_ms),
            Lookup::New => {}
        }
        if let Err(denied) = self.access.list.check_identity(&identity, Access::Write) {
            return Step::Deny(denied);
        }
        let caller = caller(self.instance.reads_caller(), None, || access::client_of(&identity));
        Step::RunOnce { identity, id, command: BackendCommand { at, session: None, caller, data }, fault }
    }

    fn decide_access(&mut self, at: Index, by: Option<&str>, expected: Index, list: AccessList) -> Step {
        if let Some(Err(denied)) = by.map(|client| self.access.list.check_client(client, Access::Admin)) {
            return Step::NotAllowed(denied);
        }
        if expected != self.access.set_at {
            return Step::Access(Err(AccessRefusal::Changed { now: self.access.set_at }));
        }
        if let Err(error) = list.check_at(self.level) {
            return Step::Access(Err(AccessRefusal::Invalid(error)));
        }

        // Each access list must be set at a different log index, because that index identifies the list. A client
        // passes the index as `expected` to say which list it wants to replace.
        assert!(at > self.access.set_at, "an access list is replaced by a later entry");
        let access = AccessControl { list, set_at: at };
        self.access = Arc::new(access.clone());
        Step::Access(Ok(access))
    }

    /// Decides whether to take a step that needs admin access. `by` is the client to look up in the access list. It is
    /// `None` if the sender has a node's or an administrator's certificate, which allows everything.
    fn decide_as_admin(&self, by: Option<&str>, step: Step, skipped: Option<BackendFault>) -> Step {
        match by.map(|client| self.access.list.check_client(client, Access::Admin)) {
            Some(Err(denied)) => Step::NotAllowed(denied),
            Some(Ok(())) | None => skipped.map_or(step, Step::Skip),
        }
    }

    fn decide_due(&self, count: Option<u32>, skipped: Option<BackendFault>) -> Step {
        match skipped {
            Some(fault) if self.extended.timers => Step::SkipDue { count, fault },
            Some(_) | None => Step::AdvanceTime { count },
        }
    }

    fn decide_seed(&mut self, by: Option<&str>, seed: Seed) -> Step {
        if let Some(Err(denied)) = by.map(|client| self.access.list.check_client(client, Access::Admin)) {
            return Step::NotAllowed(denied);
        }
        self.seed = Some(seed);
        self.raise_level(FeatureLevel::SECRET_SEED)
    }

    fn raise_level(&mut self, level: FeatureLevel) -> Step {
        self.level = self.level.max(level);
        Step::Level(self.level)
    }

    fn decide_open(&mut self, session: SessionId, terms: SessionTerms) -> Step {
        if let Err(denied) = self.access.list.check_identity(&terms.identity, Access::Read) {
            return Step::NotAllowed(denied);
        }
        if self.sessions.len() as u64 >= self.genesis.settings.max_sessions {
            return Step::Refuse(SessionRefusal::TooManySessions);
        }
        if self.sessions.count_of(&terms.identity) >= self.genesis.settings.max_sessions_per_identity {
            return Step::Refuse(SessionRefusal::TooManyOfIdentity);
        }
        self.sessions.open(session, terms.clone());
        Step::Open(terms)
    }

    fn decide_upgrade(&self, upgrade: &Upgrade, skipped: Option<BackendFault>) -> Step {
        if upgrade.from != self.genesis.component {
            return Step::KeepBackend(UpgradeRefusal::Changed { now: self.genesis.component });
        }
        let Some(fault) = skipped else { return Step::Upgrade(upgrade.clone()) };
        Step::KeepBackend(self.refusal_of(&fault).map_or(UpgradeRefusal::Fault(fault), UpgradeRefusal::Refused))
    }

    fn decide_end(&self, session: SessionId, end: SessionEnd, skipped: Option<BackendFault>) -> Step {
        let is_retry = self.level >= FeatureLevel::FINISHED_ENDS && self.sessions.is_orphan(session);
        if !self.sessions.contains(session) && !is_retry {
            return Step::Refuse(SessionRefusal::Expired);
        }
        skipped.map_or(Step::End { session, end }, |fault| Step::SkipEnd { session, end, fault })
    }
}

/// The fields of [`Command::SessionWrite`].
struct SessionWrite {
    session: SessionId,
    seq: u64,
    acked_up_to: u64,
    is_ephemeral: bool,
    data: Bytes,
}

/// Describes who sent a command. If the component never asks for its caller (`reads_caller` is false), returns `None`
/// without looking up the client's name.
fn caller<'a>(
    reads_caller: bool,
    session: Option<SessionId>,
    client: impl FnOnce() -> Option<&'a str>,
) -> Option<Box<Caller>> {
    let caller = || Caller {
        session: session.map(|session| session.0),
        client: client().map(str::to_owned),
        ..Caller::default()
    };
    reads_caller.then(|| Box::new(caller()))
}
