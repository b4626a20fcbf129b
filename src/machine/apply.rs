//! Applies entries in three phases: decides what to do for each, calls the component once for the whole batch, and then
//! computes the outcomes in order.
//!
//! Replicas batch entries differently, and that must not affect the results. So a decision depends only on earlier
//! entries, and never on the result of a call in the same batch.
//!
//! The machine also enforces write access, using the access list as of each entry. The leader cannot do that: a new
//! leader might not have applied the latest list yet, and a deposed one might lack it. The leader only rejects early
//! what is certain to be denied (`Replica::check_access`).

use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;

use crate::access::{self, Access, AccessControl, AccessList, AccessRefusal};
use crate::codec;
use crate::component::BackendReply;
use crate::feature_level::FeatureLevel;
use crate::machine::command::{command_of, unsupported};
use crate::machine::request_ids::{Lookup, Retention};
use crate::machine::session::{Admission, Admitted, SessionCursor};
use crate::machine::step::{Batch, PerEntry, Step};
use crate::machine::{
    Applied, BackendCommand, BackendOutcome, Budget, Caller, Command, ComponentSource, Event, Fault, GuestFault,
    Instance, Key, Kind, Machine, Moment, Outcome, Ruling, Rulings, Seed, SessionTerms,
};
use crate::protocol::{
    BackendFault, CommandError, CommandReply, HostRefusal, SessionEnd, SessionRefusal, UpgradeRefusal,
};
use crate::raft::{Entry, Payload, Upgrade};
use crate::types::{Index, SessionId};

/// Bounds the [events in the outcomes](Applied::events) of one call. Small entries can emit much.
const MAX_REPORTED_EVENT_BYTES: usize = 64 << 20;

impl Machine {
    /// Maximum number of entries in a batch. An entry occupies almost a kilobyte as it passes through the host and the
    /// component, so a small batch stays in the CPU's innermost caches.
    pub(crate) const MAX_BATCH_ENTRIES: usize = 64;

    /// Applies the entries after the last applied one, and returns the outcome of each. `rulings` must contain all
    /// rulings on them; `components` provides the components of upgrades.
    ///
    /// # Errors
    /// After a [`Fault`] the machine is dead, and its progress is unknown. It must be restored from a snapshot.
    ///
    /// # Panics
    /// If there is a gap before or between the entries, which is a bug in the caller.
    pub fn apply(
        &mut self,
        entries: &[Entry],
        rulings: &Rulings,
        components: &mut dyn ComponentSource,
    ) -> Result<Vec<Applied>, Fault> {
        let mut applied = Vec::new();
        self.apply_into(entries, rulings, components, &mut applied)?;
        Ok(applied)
    }

    /// Like [`apply`](Self::apply), but appends the outcomes.
    pub(super) fn apply_into(
        &mut self,
        entries: &[Entry],
        rulings: &Rulings,
        components: &mut dyn ComponentSource,
        applied: &mut Vec<Applied>,
    ) -> Result<(), Fault> {
        self.instance.set_budget(rulings.budget);
        applied.reserve_exact(entries.len());
        let mut event_bytes = 0;
        for entries in entries.chunks(Self::MAX_BATCH_ENTRIES) {
            let first = applied.len();
            self.apply_chunk(entries, rulings, components, applied)?;
            for applied in &mut applied[first..] {
                if event_bytes > MAX_REPORTED_EVENT_BYTES {
                    applied.events = Vec::new();
                }
                event_bytes += applied.events.iter().map(Event::size_bytes).sum::<usize>();
            }
        }
        Ok(())
    }

    /// Applies entries in as few batches as possible, and appends their outcomes.
    fn apply_chunk(
        &mut self,
        entries: &[Entry],
        rulings: &Rulings,
        components: &mut dyn ComponentSource,
        applied: &mut Vec<Applied>,
    ) -> Result<(), Fault> {
        let mut batch = Batch::of(entries.len());
        let commands: PerEntry<_> = entries.iter().map(command_of).collect();
        self.sessions.prefetch(commands.iter().flatten().flatten().filter_map(Command::writer));

        for (entry, command) in entries.iter().zip(commands) {
            self.add_to_batch(entry, command, rulings, components, &mut batch, applied)?;
        }
        self.run(&mut batch, applied)
    }

    /// Decides on an entry and adds it to a batch. Runs the batch before or after that, if the entry requires it.
    #[inline(always)]
    pub(super) fn add_to_batch<'a>(
        &mut self,
        entry: &'a Entry,
        command: Result<Option<Command>, Fault>,
        rulings: &Rulings,
        components: &mut dyn ComponentSource,
        batch: &mut Batch<'a>,
        applied: &mut Vec<Applied>,
    ) -> Result<(), Fault> {
        let ruling = rulings.on(entry.index);
        let is_kept = ruling == Some(&Ruling::Keep);
        let mut budget = rulings.budget;
        if is_kept {
            // A kept entry runs alone, so that no other entry gets its unlimited budget.
            self.run(batch, applied)?;
            budget = Budget::Unlimited;
            self.instance.set_budget(budget);
        }
        if matches!(command, Ok(Some(Command::RaiseLevel { .. } | Command::SetSeed { .. }))) {
            // The outcomes of earlier entries depend on the previous level and seed.
            self.run(batch, applied)?;
        }

        let (step, cursor) = self.decide(entry, command?, ruling, &mut batch.commands)?;
        let at = Moment { index: entry.index.0, time_ms: entry.time_ms };
        if let Step::Upgrade(upgrade) = &step {
            // The new backend takes over the state after all earlier entries.
            self.run(batch, applied)?;
            let (outcome, changed) = self.upgrade(at, upgrade, budget, components)?;
            self.record(entry, outcome, changed, None, applied)?;
        } else if let Step::ChangeSettings(changes) = step {
            self.run(batch, applied)?;
            let outcome = self.change_settings(at, changes, budget, components)?;
            self.record(entry, outcome, Vec::new(), None, applied)?;
        } else {
            let is_level = matches!(step, Step::Level(_));
            let ends_batch = is_kept || step.ends_batch(self.kind());
            batch.steps.push((entry, step, cursor));
            if ends_batch {
                self.run(batch, applied)?;
            }
            if is_level {
                self.instance.set_level(self.level);
                self.instance.set_seed(self.seed);
            }
        }

        if is_kept {
            self.instance.set_budget(rulings.budget);
        }
        Ok(())
    }

    /// Decides what to do for an entry, and returns the state of its session after it. `command` is the entry's decoded
    /// data. A command for the backend is added to `commands`.
    fn decide(
        &mut self,
        entry: &Entry,
        command: Option<Command>,
        ruling: Option<&Ruling>,
        commands: &mut PerEntry<BackendCommand>,
    ) -> Result<(Step, Option<SessionCursor>), Fault> {
        let skipped = || match ruling {
            Some(Ruling::Skip(fault)) => Some(fault.clone()),
            Some(Ruling::Keep) | None => None,
        };
        let Some(command) = command else {
            // Entries with data always have a command.
            let step = match &entry.payload {
                Payload::Upgrade(upgrade) => self.decide_upgrade(upgrade, skipped()),
                Payload::Data(_) | Payload::Noop | Payload::Membership(_) | Payload::Verdict(_) => Step::Pass,
            };
            return Ok((step, None));
        };

        let at = Moment { index: entry.index.0, time_ms: entry.time_ms };
        let step = match command {
            Command::Write { data } => {
                let caller = caller(self.instance.reads_caller(), None, || None);
                decide_write(at, caller, data, skipped(), commands)
            }
            Command::WriteBy { client, data } => match self.access.list.check_client(&client, Access::Write) {
                Ok(()) => {
                    let caller = caller(self.instance.reads_caller(), None, || Some(&client));
                    decide_write(at, caller, data, skipped(), commands)
                }
                Err(denied) => Step::Deny(denied),
            },
            Command::WriteOnce { identity, id, data } => self.decide_once(at, identity, id, data, skipped(), commands),
            Command::WithClaims { claims, write } => {
                let position = commands.len();
                let decided = self.decide(entry, Some(*write), ruling, commands)?;
                if let Some(caller) = commands.get_mut(position).and_then(|command| command.caller.as_mut()) {
                    caller.claims = claims;
                }
                return Ok(decided);
            }

            Command::OpenSession(terms) => {
                let session = SessionId(entry.index.0);
                return Ok((self.decide_open(session, terms), self.sessions.cursor(session)));
            }
            Command::SessionWrite { session, seq, acked_up_to, is_ephemeral, data } => {
                let write = SessionWrite { session, seq, acked_up_to, is_ephemeral, data };
                return Ok(self.decide_session_write(at, write, skipped(), commands));
            }
            Command::CloseSession { session } => self.decide_end(session, SessionEnd::Closed, skipped()),
            Command::ExpireSession { session } => self.decide_end(session, SessionEnd::Expired, skipped()),

            Command::AdvanceTime if !self.extended.timers => Step::AdvanceTime,
            Command::AdvanceTime => skipped().map_or(Step::AdvanceTime, Step::SkipDue),
            Command::RaiseLevel { level } if level.is_supported() => self.raise_level(level),
            Command::RaiseLevel { level } => return Err(unsupported(format_args!("entry {}", entry.index), level)),

            Command::SetSeed { by, seed } => self.decide_seed(by.as_deref(), seed),
            Command::SetAccess { by, expected, list } => self.decide_access(entry.index, by.as_deref(), expected, list),
            Command::ChangeSettings { by, changes } => {
                self.decide_as_admin(by.as_deref(), Step::ChangeSettings(changes), skipped())
            }
            Command::ChangeTimer { by, name, action } => {
                self.decide_as_admin(by.as_deref(), Step::ChangeTimer { name, action }, skipped())
            }
            Command::Import { by, batch } => self.decide_as_admin(by.as_deref(), Step::Import(batch), skipped()),
            Command::Outside { by, command } => self.decide_as_admin(by.as_deref(), Step::Outside(command), skipped()),
            Command::WriteData { by, write } => self.decide_as_admin(by.as_deref(), Step::WriteData(write), skipped()),
        };
        Ok((step, None))
    }

    /// Runs a command of a session, unless the client has sent it before.
    fn decide_session_write(
        &mut self,
        at: Moment,
        SessionWrite { session, seq, acked_up_to, is_ephemeral, data }: SessionWrite,
        skipped: Option<BackendFault>,
        commands: &mut PerEntry<BackendCommand>,
    ) -> (Step, Option<SessionCursor>) {
        let reads_caller = self.instance.reads_caller();
        let max_unacknowledged = self.genesis.settings.max_unacknowledged;
        let may_be_anonymous = self.sessions.has_anonymous();
        let admitted = self.sessions.admit(session, seq, acked_up_to, max_unacknowledged);
        let Some(Admitted { admission, cursor, terms }) = admitted else {
            return (Step::Refuse(SessionRefusal::Expired), None);
        };

        // Most lists allow all clients to write. Avoid loading the session's identity then: the cache miss would be a
        // significant part of the host's cost per write.
        let check_access = || match &self.access.list {
            list if list.lets_all(Access::Write) && !may_be_anonymous => Ok(()),
            list => list.check_identity(&terms.identity, Access::Write),
        };
        let step = match admission {
            Ok(Admission::Run) => match (check_access(), skipped) {
                (Err(denied), _) => Step::DenyInSession { session, seq, denied },
                (Ok(()), _) if is_ephemeral && !self.extended.ephemeral_calls => Step::RefuseEphemeral { session, seq },
                (Ok(()), Some(fault)) => Step::SkipInSession { session, seq, fault },
                (Ok(()), None) => {
                    let caller = caller(reads_caller, Some(session), || access::client_of(&terms.identity));
                    let session_id = is_ephemeral.then_some(session.0);
                    commands.push(BackendCommand { at, session: session_id, caller, data });
                    Step::RunInSession { session, seq }
                }
            },
            Ok(Admission::Duplicate) => Step::Duplicate { session, seq },
            Err(refusal) => Step::Refuse(refusal),
        };
        (step, Some(cursor))
    }

    /// Decides what to do for a write with a request ID. A retry gets the first reply, even if the client has lost its
    /// access since.
    fn decide_once(
        &mut self,
        at: Moment,
        identity: String,
        id: String,
        data: Bytes,
        fault: Option<BackendFault>,
        commands: &mut PerEntry<BackendCommand>,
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
        if fault.is_none() {
            let caller = caller(self.instance.reads_caller(), None, || access::client_of(&identity));
            commands.push(BackendCommand { at, session: None, caller, data: data.clone() });
        }
        Step::RunOnce { identity, id, data, fault }
    }

    /// A new list applies to all later entries, including those in the same batch.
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

        // A client's `expected` identifies a list only if no two lists have the same index.
        assert!(at > self.access.set_at, "an access list is replaced by a later entry");
        let access = AccessControl { list, set_at: at };
        self.access = Arc::new(access.clone());
        Step::Access(Ok(access))
    }

    /// Decides whether to take a step that needs admin access. `by` is `None` for administrators.
    fn decide_as_admin(&self, by: Option<&str>, step: Step, skipped: Option<BackendFault>) -> Step {
        match by.map(|client| self.access.list.check_client(client, Access::Admin)) {
            Some(Err(denied)) => Step::NotAllowed(denied),
            Some(Ok(())) | None => skipped.map_or(step, Step::Skip),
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

    /// Decides whether to upgrade. All earlier upgrades must have been run, since they change the current component.
    fn decide_upgrade(&self, upgrade: &Upgrade, skipped: Option<BackendFault>) -> Step {
        if upgrade.from != self.genesis.component {
            return Step::KeepBackend(UpgradeRefusal::Changed { now: self.genesis.component });
        }
        skipped.map_or_else(|| Step::Upgrade(upgrade.clone()), |fault| Step::KeepBackend(UpgradeRefusal::Fault(fault)))
    }

    /// The session stays open until this entry takes effect, because the replies of earlier entries must still be
    /// stored in it.
    fn decide_end(&self, session: SessionId, end: SessionEnd, skipped: Option<BackendFault>) -> Step {
        if !self.sessions.contains(session) {
            return Step::Refuse(SessionRefusal::Expired);
        }
        skipped.map_or(Step::End { session, end }, |fault| Step::Orphan { session, end, fault })
    }

    /// Calls the backend for a batch, records the outcome of each entry, and empties the batch.
    pub(super) fn run(&mut self, batch: &mut Batch<'_>, applied: &mut Vec<Applied>) -> Result<(), Fault> {
        debug_assert!(batch.is_well_formed(self.kind()), "no step of a batch depends on another");
        let outcomes = self.backend_outcomes(&batch.commands)?;
        if self.kind() == Kind::Backend {
            self.shapes.add_commands(&batch.commands, &outcomes);
        }
        batch.commands.clear();

        let mut outcomes = outcomes.into_iter();
        self.sessions.prefetch(batch.steps.iter().filter_map(|(_, _, cursor)| Some((*cursor)?.session)));
        for (entry, step, cursor) in batch.steps.drain(..) {
            let (outcome, changed) = self.complete(entry, step, cursor, &mut outcomes)?;
            self.record(entry, outcome, changed, cursor, applied)?;
        }
        assert!(outcomes.next().is_none(), "each command belongs to a step");
        Ok(())
    }

    /// Finishes a step after the component was called, and returns the outcome with the changed keys. A step that ran a
    /// command consumes the next item of `outcomes`.
    fn complete(
        &mut self,
        entry: &Entry,
        step: Step,
        cursor: Option<SessionCursor>,
        outcomes: &mut impl Iterator<Item = BackendOutcome>,
    ) -> Result<(Outcome, Vec<Key>), Fault> {
        let at = Moment { index: entry.index.0, time_ms: entry.time_ms };
        let mut changed = Vec::new();
        let mut next_reply = || {
            let BackendOutcome { reply, changed: keys } = outcomes.next().expect("one outcome for each command");
            changed = keys;
            reply.map_err(CommandError::Refused)
        };

        let outcome = match step {
            Step::Pass => Outcome::Nothing,
            Step::Run => Outcome::Written(next_reply()),
            Step::Skip(fault) => Outcome::Written(Err(CommandError::Fault(fault))),
            Step::Deny(denied) => Outcome::Written(Err(CommandError::Denied(denied))),
            Step::RunOnce { identity, id, data, fault } => {
                let reply = fault.map_or_else(next_reply, |fault| Err(CommandError::Fault(fault)));
                if !leaves_id_unused(&reply, self.level) {
                    self.request_ids.remember((&identity, &id), (entry.index, entry.time_ms), &data, &reply);
                }
                Outcome::Written(reply)
            }
            Step::RanBefore { index, reply } => Outcome::WrittenBefore { index, reply },
            Step::RefuseId(refusal) => Outcome::Written(refused(refusal)),

            Step::Open(terms) => self.open_session(at, terms)?,
            Step::RunInSession { session, seq } => self.answer_in_session(entry, cursor, session, seq, next_reply()),
            Step::SkipInSession { session, seq, fault } => {
                self.answer_in_session(entry, cursor, session, seq, Err(CommandError::Fault(fault)))
            }
            Step::DenyInSession { session, seq, denied } => {
                self.answer_in_session(entry, cursor, session, seq, Err(CommandError::Denied(denied)))
            }
            Step::RefuseEphemeral { session, seq } => {
                self.answer_in_session(entry, cursor, session, seq, refused(HostRefusal::NoEphemeralCalls))
            }
            Step::Duplicate { session, seq } => {
                let (index, reply) = self.sessions.reply(session, seq);
                self.forget_acknowledged(cursor);
                Outcome::Answered { session, seq, index, reply }
            }
            Step::Refuse(refusal) => {
                self.forget_acknowledged(cursor);
                Outcome::Refused(refusal)
            }
            Step::End { session, end } => {
                changed = self.instance.expire_session(at, session.0)?;
                self.sessions.end(session);
                Outcome::Ended { session, end }
            }
            Step::Orphan { session, end, fault } => {
                self.sessions.orphan(session);
                Outcome::Orphaned { session, end, fault }
            }

            Step::AdvanceTime => return Ok((Outcome::Nothing, self.advance_time(at)?)),
            Step::SkipDue(fault) => return Ok((Outcome::Written(Err(CommandError::Fault(fault))), self.skip_due(at)?)),
            Step::ChangeTimer { name, action } => match self.change_timer(at, &name, action)? {
                Some(changed) => return Ok((Outcome::TimerChanged, changed)),
                None => Outcome::NoSuchTimer,
            },
            Step::Import(batch) => return self.instance.import(at, batch).map(with_encoded_reply),
            Step::WriteData(write) => return self.instance.write_data(at, &write).map(with_encoded_reply),
            Step::Outside(command) => match self.apply_outside(at, *command)? {
                Ok(changed) => return Ok((Outcome::Written(Ok(Bytes::new())), changed)),
                Err(reason) => Outcome::Written(Err(CommandError::Refused(reason))),
            },
            Step::NotAllowed(denied) => Outcome::Denied(denied),
            Step::Access(set) => set.map_or_else(Outcome::AccessNotSet, Outcome::AccessSet),
            Step::Level(level) => Outcome::Level(level),
            Step::KeepBackend(refusal) => Outcome::NotUpgraded(refusal),
            Step::Upgrade(_) | Step::ChangeSettings(_) => unreachable!("these steps are never part of a batch"),
        };
        Ok((outcome, changed))
    }

    /// Registers a new session with a service, so that keys can end with it.
    fn open_session(&mut self, at: Moment, terms: SessionTerms) -> Result<Outcome, Fault> {
        if let Instance::Service(service) = &mut self.instance {
            service.open_session(at.index)?;
        }
        Ok(Outcome::Opened(terms))
    }

    /// Remembers the reply to a session's command, and returns it as an outcome.
    fn answer_in_session(
        &mut self,
        entry: &Entry,
        cursor: Option<SessionCursor>,
        session: SessionId,
        seq: u64,
        reply: CommandReply,
    ) -> Outcome {
        let cursor = cursor.expect("a session whose command is run has a cursor");
        debug_assert_eq!(cursor.session, session, "a reply is remembered in its own session");
        self.sessions.remember(seq, entry.index, &reply, cursor);
        Outcome::Answered { session, seq, index: entry.index, reply }
    }

    /// Forgets the replies that a session's command has acknowledged, if the session is open.
    fn forget_acknowledged(&mut self, cursor: Option<SessionCursor>) {
        if let Some(cursor) = cursor {
            self.sessions.forget(cursor);
        }
    }

    /// Adds an applied entry to the streams, to the hash chain and to `applied`.
    fn record(
        &mut self,
        entry: &Entry,
        outcome: Outcome,
        changed: Vec<Key>,
        cursor: Option<SessionCursor>,
        applied: &mut Vec<Applied>,
    ) -> Result<(), Fault> {
        assert_eq!(entry.index, self.applied.index.next(), "entries are applied in order and without gaps");
        let events = self.keep_events(entry)?;
        self.forget_expired_replies(entry.time_ms);
        self.chain.extend(entry, &outcome, &changed, cursor);
        self.chain.add_events(&events);
        self.applied = entry.position();
        self.time_ms = entry.time_ms;
        applied.push(Applied { position: entry.position(), outcome, changed, events, chain: self.chain });
        Ok(())
    }

    /// Applies commands in one call of the backend.
    fn backend_outcomes(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let mut outcomes = self.instance.apply(commands)?;
        if outcomes.len() != commands.len() {
            let message = format!("{} outcomes for {} commands", outcomes.len(), commands.len());
            return Err(Fault::Guest { kind: GuestFault::BrokenContract, message });
        }
        for outcome in &mut outcomes {
            self.escape_refusal(&mut outcome.reply);
        }
        Ok(outcomes)
    }

    /// Keeps a backend's refusal from being mistaken for the host's. Entries below [`FeatureLevel::ESCAPED_REFUSALS`]
    /// are exempt, so that they replay as they ran.
    pub(super) fn escape_refusal(&self, reply: &mut BackendReply) {
        if let Err(reason) = reply
            && self.kind() == Kind::Backend
            && self.level >= FeatureLevel::ESCAPED_REFUSALS
        {
            HostRefusal::escape(reason);
        }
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

/// Runs an allowed write, unless a ruling skips it.
fn decide_write(
    at: Moment,
    caller: Option<Box<Caller>>,
    data: Bytes,
    skipped: Option<BackendFault>,
    commands: &mut PerEntry<BackendCommand>,
) -> Step {
    if let Some(fault) = skipped {
        return Step::Skip(fault);
    }
    commands.push(BackendCommand { at, session: None, caller, data });
    Step::Run
}

/// Whether a call was refused in a way that its client can fix and retry with the same request ID: it was encoded for
/// another version of the service, or it needs another token.
fn leaves_id_unused(reply: &CommandReply, level: FeatureLevel) -> bool {
    let Err(CommandError::Refused(reason)) = reply else { return false };
    match HostRefusal::decode(reason) {
        Some(HostRefusal::InterfaceChanged) => level >= FeatureLevel::SERVICES,
        Some(HostRefusal::NoSuchFunction { .. }) => level >= FeatureLevel::FORMER_SIGNATURES,
        Some(refusal) => refusal.is_about_caller() && level >= FeatureLevel::DESCRIPTIONS,
        None => false,
    }
}

/// Turns the result of an administrator's change of data into the reply of a write.
fn with_encoded_reply<T: Serialize>((result, changed): (T, Vec<Key>)) -> (Outcome, Vec<Key>) {
    (Outcome::Written(Ok(codec::encode(&result).into())), changed)
}

/// The reply to a command that the host refuses.
fn refused(refusal: HostRefusal<'_>) -> CommandReply {
    Err(CommandError::Refused(refusal.encode()))
}

/// The sender of a command. The client is looked up only if the component can read it.
fn caller<'a>(
    is_read: bool,
    session: Option<SessionId>,
    client: impl FnOnce() -> Option<&'a str>,
) -> Option<Box<Caller>> {
    let caller = || Caller {
        session: session.map(|session| session.0),
        client: client().map(str::to_owned),
        ..Caller::default()
    };
    is_read.then(|| Box::new(caller()))
}
