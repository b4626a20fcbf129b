//! Applies entries one at a time: decides what to do for each, calls the component, and records the outcome.
//!
//! A backend gets one command per call, no matter how the entries were batched. Each call allocates its buffers on the
//! same heap as the backend's state. So if replicas grouped commands into calls differently, their memories would
//! differ.

use bytes::Bytes;
use serde::Serialize;

use crate::codec;
use crate::component::BackendReply;
use crate::feature_level::FeatureLevel;
use crate::machine::command::command_of;
use crate::machine::session::SessionCursor;
use crate::machine::step::Step;
use crate::machine::{
    Applied, BackendCommand, Budget, Command, ComponentSource, Event, Fault, Instance, Key, Kind, Machine, Moment,
    Outcome, Ruling, Rulings, SessionTerms,
};
use crate::protocol::{BackendFault, CommandError, CommandReply, HostRefusal, SessionEnd};
use crate::raft::Entry;
use crate::types::SessionId;

/// Limits the [events](Applied::events) that one call of `apply` returns, because even a small entry can emit large
/// events. Once the call has collected more bytes than this, it leaves the events out of its remaining results. They
/// are still stored in their streams.
const MAX_REPORTED_EVENT_BYTES: usize = 64 << 20;

impl Machine {
    /// How many entries are decoded at a time, so that their sessions can be fetched into the CPU's caches together.
    pub(crate) const MAX_BATCH_ENTRIES: usize = 64;

    /// Applies the entries after the last applied one, and returns the outcome of each.
    ///
    /// A *ruling* is a leader's decision about an entry that has faulted: skip it, or run it without a fuel limit.
    /// `rulings` must contain every ruling on these entries. `components` provides the new component for an upgrade.
    ///
    /// # Errors
    /// After a [`Fault`] the machine is dead, and must be rebuilt.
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

    /// Sets the limits on the instance's fuel and memory. These limits last only until the next call of `apply`, which
    /// sets the budget from its own `rulings`.
    pub fn set_budget(&mut self, budget: Budget) {
        self.instance.set_budget(budget);
    }

    /// Like [`apply`](Self::apply), but appends the outcomes to `applied`. After a fault, `applied` has the outcomes of
    /// the entries before the one that failed.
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
            let commands: Vec<_> = entries.iter().map(command_of).collect();
            self.sessions.prefetch(commands.iter().flatten().flatten().filter_map(Command::writer));

            for (entry, command) in entries.iter().zip(commands) {
                let mut result = self.apply_entry(entry, command?, rulings, components)?;
                if event_bytes > MAX_REPORTED_EVENT_BYTES {
                    result.events = Vec::new();
                }
                event_bytes += result.events.iter().map(Event::size_bytes).sum::<usize>();
                applied.push(result);
            }
        }
        Ok(())
    }

    /// Applies the next entry, whose decoded data is `command`. The caller must have set the instance's budget to
    /// `rulings.budget`.
    #[inline(always)]
    pub(super) fn apply_entry(
        &mut self,
        entry: &Entry,
        command: Option<Command>,
        rulings: &Rulings,
        components: &mut dyn ComponentSource,
    ) -> Result<Applied, Fault> {
        let ruling = rulings.on(entry.index);
        let is_kept = ruling == Some(&Ruling::Keep);
        let mut budget = rulings.budget;
        if is_kept {
            budget = Budget::Unlimited;
            self.instance.set_budget(budget);
        }

        let (step, cursor) = self.decide(entry, command, ruling)?;
        let is_level = matches!(step, Step::Level(_));
        let (outcome, changed) = self.complete(entry, step, cursor, budget, components)?;
        let applied = self.record(entry, outcome, changed, cursor)?;

        if is_level {
            self.instance.set_level(self.level);
            self.instance.set_seed(self.seed);
            if !self.is_exact() {
                self.update_exactness();
            }
        }
        if is_kept {
            self.instance.set_budget(rulings.budget);
        }
        Ok(applied)
    }

    /// Carries out `step`, which `decide` has chosen for the entry. Returns the outcome, and the keys that have
    /// changed.
    fn complete(
        &mut self,
        entry: &Entry,
        step: Step,
        cursor: Option<SessionCursor>,
        budget: Budget,
        components: &mut dyn ComponentSource,
    ) -> Result<(Outcome, Vec<Key>), Fault> {
        let at = Moment { index: entry.index.0, time_ms: entry.time_ms };
        let mut changed = Vec::new();

        let outcome = match step {
            Step::Pass => Outcome::Nothing,
            Step::Run(command) => Outcome::Written(self.run_command(&command, &mut changed)?),
            Step::Skip(fault) => Outcome::Written(self.skipped_reply(fault)),
            Step::Deny(denied) => Outcome::Written(Err(CommandError::Denied(denied))),
            Step::RunOnce { identity, id, command, fault } => {
                let reply = match fault {
                    Some(fault) => self.skipped_reply(fault),
                    None => self.run_command(&command, &mut changed)?,
                };
                if !leaves_id_unused(&reply, self.level) {
                    self.request_ids.remember((&identity, &id), (entry.index, entry.time_ms), &command.data, &reply);
                }
                Outcome::Written(reply)
            }
            Step::RanBefore { index, reply } => Outcome::WrittenBefore { index, reply },
            Step::RefuseId(refusal) => Outcome::Written(refused(refusal)),

            Step::Open(terms) => self.open_session(at, terms)?,
            Step::RunInSession { session, seq, command } => {
                let reply = self.run_command(&command, &mut changed)?;
                self.answer_in_session(entry, cursor, session, seq, reply)
            }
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
            Step::Upgrade(upgrade) => return self.upgrade_or_revert(at, &upgrade, budget, components),
            Step::HandOver => self.hand_over_to_own_build(at, budget, components)?,
            Step::ChangeSettings(changes) => self.change_settings(at, changes, budget, components)?,
        };
        Ok((outcome, changed))
    }

    /// Returns the reason to give the client if `fault` is to be reported as a refusal, and `None` otherwise.
    ///
    /// A verdict that skips an entry can carry only a fault. So a backend's refusal of a hand-over is logged as a
    /// fault, and is decoded here. For a service, most real faults count as refusals too, from feature level
    /// `ANY_ENGINE` on.
    pub(super) fn refusal_of(&self, fault: &BackendFault) -> Option<String> {
        match &self.instance {
            Instance::Backend(_) => fault.hand_over_refusal().map(str::to_owned),
            Instance::Service(service) => service.refusal_of(fault),
        }
    }

    /// The reply to a command that a verdict has skipped.
    fn skipped_reply(&self, fault: BackendFault) -> CommandReply {
        Err(self.refusal_of(&fault).map_or(CommandError::Fault(fault), CommandError::Refused))
    }

    /// Ends a session without calling the component, because the component has faulted on an earlier attempt to end
    /// this session.
    ///
    /// For a service at feature level `ANY_ENGINE` or above, the host deletes the session's ephemeral data itself. In
    /// all other cases that data stays, and the session is recorded as *orphaned*: ended, but not cleaned up.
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

    /// Completes the opening of a session that `decide` has added to `self.sessions`. A service also records the
    /// session in its own data, so that keys can be bound to the session and deleted when the session ends.
    fn open_session(&mut self, at: Moment, terms: SessionTerms) -> Result<Outcome, Fault> {
        if let Instance::Service(service) = &mut self.instance {
            service.open_session(at.index)?;
        }
        Ok(Outcome::Opened(terms))
    }

    /// Remembers the reply to command `seq` of a session, in case the client sends that command again. Returns the
    /// reply as an outcome.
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

    /// Forgets the remembered replies that a session's client has acknowledged. Does nothing if `cursor` is `None`,
    /// which means that the entry belongs to no open session.
    fn forget_acknowledged(&mut self, cursor: Option<SessionCursor>) {
        if let Some(cursor) = cursor {
            self.sessions.forget(cursor);
        }
    }

    /// Records an applied entry: stores its events in their streams, and extends the hash chain.
    fn record(
        &mut self,
        entry: &Entry,
        outcome: Outcome,
        changed: Vec<Key>,
        cursor: Option<SessionCursor>,
    ) -> Result<Applied, Fault> {
        assert_eq!(entry.index, self.applied.index.next(), "entries are applied in order and without gaps");
        let events = self.keep_events(entry)?;
        self.forget_expired_replies(entry.time_ms);
        self.chain.extend(entry, &outcome, &changed, cursor);
        self.chain.add_events(&events);
        self.applied = entry.position();
        self.time_ms = entry.time_ms;
        Ok(Applied { position: entry.position(), outcome, changed, events, chain: self.chain })
    }

    /// Calls the component for a command. Returns the reply, and stores the keys that the command changed in `changed`.
    fn run_command(&mut self, command: &BackendCommand, changed: &mut Vec<Key>) -> Result<CommandReply, Fault> {
        let mut outcome = self.instance.apply_command(command)?;
        if self.kind() == Kind::Backend {
            self.shapes.offer_command(command, &outcome.reply);
        }
        self.escape_refusal(&mut outcome.reply);
        *changed = outcome.changed;
        Ok(outcome.reply.map_err(CommandError::Refused))
    }

    /// Adds a prefix to a backend's refusal if its text would decode as a [`HostRefusal`]. A client could otherwise
    /// take the backend's refusal for one from the host.
    pub(super) fn escape_refusal(&self, reply: &mut BackendReply) {
        if let Err(reason) = reply
            && self.kind() == Kind::Backend
        {
            HostRefusal::escape(reason, self.level);
        }
    }
}

/// Whether `reply` is a refusal that leaves the request ID unused, so that the client can fix the call and retry with
/// the same ID. There are three such refusals: the function's signature has changed, the function does not exist, or
/// the caller may not call the function.
///
/// Each refusal leaves the ID unused only from a certain feature level on. Below that level it uses up the ID, so that
/// a replay of an older entry has the same effect as the entry's first run.
fn leaves_id_unused(reply: &CommandReply, level: FeatureLevel) -> bool {
    let Err(CommandError::Refused(reason)) = reply else { return false };
    match HostRefusal::decode(reason) {
        Some(HostRefusal::InterfaceChanged) => level >= FeatureLevel::SERVICES,
        Some(HostRefusal::NoSuchFunction { .. }) => level >= FeatureLevel::FORMER_SIGNATURES,
        Some(refusal) => refusal.is_about_caller() && level >= FeatureLevel::DESCRIPTIONS,
        None => false,
    }
}

/// Encodes the result of an `Import` or `WriteData` step as the reply of a write. Passes the changed keys through.
fn with_encoded_reply<T: Serialize>((result, changed): (T, Vec<Key>)) -> (Outcome, Vec<Key>) {
    (Outcome::Written(Ok(codec::encode(&result).into())), changed)
}

/// The reply to a command that the host refuses.
fn refused(refusal: HostRefusal<'_>) -> CommandReply {
    Err(CommandError::Refused(refusal.encode()))
}
