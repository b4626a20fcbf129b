//! Applies entries in three phases: decides what to do for each, calls the component once for the whole batch, and then
//! computes the outcomes in order.

use bytes::Bytes;
use serde::Serialize;

use crate::codec;
use crate::component::BackendReply;
use crate::feature_level::FeatureLevel;
use crate::machine::command::command_of;
use crate::machine::session::SessionCursor;
use crate::machine::step::{Batch, PerEntry, Step};
use crate::machine::{
    Applied, BackendCommand, BackendOutcome, Budget, Command, ComponentSource, Event, Fault, GuestFault, Instance, Key,
    Kind, Machine, Moment, Outcome, Ruling, Rulings, SessionTerms,
};
use crate::protocol::{BackendFault, CommandError, CommandReply, HostRefusal, SessionEnd};
use crate::raft::Entry;
use crate::types::SessionId;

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

    /// Sets the limits that hold until the next entry.
    pub fn set_budget(&mut self, budget: Budget) {
        self.instance.set_budget(budget);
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
            let saved = self.save_backend(components);
            let (outcome, changed) = self.upgrade(at, upgrade, budget, components)?;
            if let Outcome::NotUpgraded(_) = outcome {
                self.revert_backend(saved);
            }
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
            Step::Skip(fault) => Outcome::Written(self.skipped_reply(fault)),
            Step::Deny(denied) => Outcome::Written(Err(CommandError::Denied(denied))),
            Step::RunOnce { identity, id, data, fault } => {
                let reply = fault.map_or_else(next_reply, |fault| self.skipped_reply(fault));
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
                self.answer_in_session(entry, cursor, session, seq, self.skipped_reply(fault))
            }
            Step::DenyInSession { session, seq, denied } => {
                self.answer_in_session(entry, cursor, session, seq, Err(CommandError::Denied(denied)))
            }
            Step::RefuseInSession { session, seq, refusal } => {
                self.answer_in_session(entry, cursor, session, seq, refused(refusal))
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
            Step::SkipEnd { session, end, fault } => return self.skip_end(at, session, end, fault),

            Step::AdvanceTime { count } => return Ok((Outcome::Nothing, self.advance_time(at, count)?)),
            Step::SkipDue { count, fault } => {
                changed = self.skip_due(at, count, &fault)?;
                Outcome::Written(self.skipped_reply(fault))
            }
            Step::ChangeTimer { name, action } => match self.change_timer(at, &name, action)? {
                Some(changed) => return Ok((Outcome::TimerChanged, changed)),
                None => Outcome::NoSuchTimer,
            },
            Step::Import(batch) => return self.instance.import(at, batch).map(with_encoded_reply),
            Step::SkipImport { part, fault } => match (self.refusal_of(&fault), self.service_mut()) {
                (Some(reason), Some(service)) => return service.skip_import(part, reason).map(with_encoded_reply),
                _ => Outcome::Written(Err(CommandError::Fault(fault))),
            },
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

    /// See [`Service::refusal_of`](crate::service::Service::refusal_of).
    pub(super) fn refusal_of(&self, fault: &BackendFault) -> Option<String> {
        self.service()?.refusal_of(fault)
    }

    /// The reply to a command that a verdict has skipped.
    fn skipped_reply(&self, fault: BackendFault) -> CommandReply {
        Err(self.refusal_of(&fault).map_or(CommandError::Fault(fault), CommandError::Refused))
    }

    /// Ends a session without calling the component. Only a backend can remove its own ephemeral data.
    fn skip_end(
        &mut self,
        at: Moment,
        session: SessionId,
        end: SessionEnd,
        fault: BackendFault,
    ) -> Result<(Outcome, Vec<Key>), Fault> {
        let Some(service) = self.service_mut().filter(|service| service.has_verdicts()) else {
            self.sessions.orphan(session);
            return Ok((Outcome::Orphaned { session, end, fault }, Vec::new()));
        };

        let changed = service.skip_end(at, session.0, &fault)?;
        self.sessions.end(session);
        Ok((Outcome::Ended { session, end }, changed))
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

    /// Keeps a backend's refusal from being mistaken for the host's.
    pub(super) fn escape_refusal(&self, reply: &mut BackendReply) {
        if let Err(reason) = reply
            && self.kind() == Kind::Backend
        {
            HostRefusal::escape(reason, self.level);
        }
    }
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
