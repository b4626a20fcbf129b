//! Checks the guarantees of sessions, using a model that follows the history entry by entry.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use bytes::Bytes;
use zraft::access::{Access, AccessControl, AccessList, AccessRefusal};
use zraft::feature_level::FeatureLevel;
use zraft::machine::{Command, Key, Outcome, SessionTerms};
use zraft::protocol::{ANY_CHANGE, CommandError, CommandReply, SessionEnd, SessionRefusal};
use zraft::settings::{ClusterSettings, Setting, Settings};
use zraft::types::{Index, SessionId};

use super::backend::{self, words};
use crate::machine::dropped_reply;

/// The sessions in the history, and the responses that their clients received.
pub struct SessionPromises {
    settings: ClusterSettings,
    open: BTreeMap<SessionId, Open>,
    ended: BTreeMap<SessionId, Ended>,
    /// For every command that has run, its entry and its reply.
    runs: BTreeMap<(SessionId, u64), (Index, CommandReply)>,
    /// The time until which each session must stay open. A client measures its timeout from when it sent the last
    /// confirmed request.
    alive_until_ms: BTreeMap<SessionId, u64>,
    /// The numbers that each session owns.
    owned: BTreeMap<SessionId, BTreeSet<u64>>,
    /// Sessions whose data was left behind because the backend crashed while ending them.
    orphaned: BTreeSet<SessionId>,
    /// For each key, the entries that have changed it.
    changes: BTreeMap<Key, Vec<Index>>,
    /// The entries that have replaced the backend.
    upgrades: Vec<Index>,
    /// The feature level, which determines which entries may occur.
    level: FeatureLevel,
    /// The read-only clients, and the entry that set this access list.
    readers: (BTreeSet<String>, Index),
}

struct Open {
    timeout_ms: u64,
    /// The number of commands that have run.
    run: u64,
    acked_up_to: u64,
}

struct Ended {
    index: Index,
    end: SessionEnd,
    at_ms: u64,
    timeout_ms: u64,
}

impl SessionPromises {
    pub fn new(settings: Settings) -> Self {
        Self {
            settings: settings.into(),
            open: BTreeMap::new(),
            ended: BTreeMap::new(),
            runs: BTreeMap::new(),
            alive_until_ms: BTreeMap::new(),
            owned: BTreeMap::new(),
            orphaned: BTreeSet::new(),
            changes: BTreeMap::new(),
            upgrades: Vec::new(),
            level: FeatureLevel::FIRST,
            readers: (BTreeSet::new(), Index::ZERO),
        }
    }

    /// Updates the model when an entry is first applied by any replica. Returns whether the entry ran a backend
    /// command.
    pub fn applied(
        &mut self,
        index: Index,
        command: &Command,
        outcome: &Outcome,
        changed: &[Key],
        now_ms: u64,
    ) -> bool {
        if let Command::WithClaims { write, .. } = command {
            assert!(self.level >= FeatureLevel::DESCRIPTIONS, "entry {index} is one that not all peers know");
            return self.applied(index, write, outcome, changed, now_ms);
        }
        let any_change = changed.first().map(|_| Key::from_static(ANY_CHANGE));
        for key in changed.iter().chain(&any_change) {
            self.changes.entry(key.clone()).or_default().push(index);
        }
        match command {
            Command::Write { .. } => assert!(matches!(outcome, Outcome::Written(_)), "{outcome:?}"),
            Command::OpenSession(terms) => self.open(index, terms, outcome),
            Command::SessionWrite { session, seq, acked_up_to, is_ephemeral, data } => {
                let expected = self.expected(*session, *seq, *acked_up_to);
                return self.check_command((*session, *seq), index, expected, outcome, is_ephemeral.then_some(data));
            }
            Command::DroppedWrite { session, seq, acked_up_to } => {
                assert!(self.level >= FeatureLevel::DROPPED_WRITES, "entry {index} is one that not all peers know");
                assert!(changed.is_empty(), "a dropped write changes something at {index}");
                let expected = self.expected(*session, *seq, *acked_up_to);
                if self.check_command((*session, *seq), index, expected, outcome, None) {
                    assert_eq!(self.runs[&(*session, *seq)].1, dropped_reply());
                }
            }
            Command::CloseSession { session } => self.end(*session, SessionEnd::Closed, index, outcome, now_ms),
            Command::ExpireSession { session } => self.end(*session, SessionEnd::Expired, index, outcome, now_ms),
            Command::WriteBy { client, .. } => {
                let is_denied = matches!(outcome, Outcome::Written(Err(CommandError::Denied(_))));
                assert_eq!(is_denied, self.readers.0.contains(client), "{client} at {index}: {outcome:?}");
                assert!(!is_denied || changed.is_empty(), "a write that is denied at {index} changes something");
            }
            Command::WithClaims { .. } => unreachable!("claims do not nest"),
            Command::WriteOnce { .. } => {
                let is_denied = matches!(outcome, Outcome::Written(Err(CommandError::Denied(_))));
                let has_run = !is_denied && !matches!(outcome, Outcome::WrittenBefore { .. });
                assert!(has_run || changed.is_empty(), "a write that has not run at {index} changes something");
                return has_run;
            }
            Command::SetAccess { expected, list, .. } => self.set_access(index, *expected, list, outcome),
            Command::AdvanceTime => {
                assert!(self.level >= FeatureLevel::SERVICES, "entry {index} is one that not all peers know")
            }
            Command::RunTimers { .. } => {
                assert!(self.level >= FeatureLevel::ANY_ENGINE, "entry {index} is one that not all peers know")
            }
            Command::ChangeSettings { by, .. } | Command::ChangeTimer { by, .. } | Command::WriteData { by, .. } => {
                assert!(self.level >= FeatureLevel::SETTINGS, "entry {index} is one that not all peers know");
                assert_eq!(matches!(outcome, Outcome::Denied(_)), by.is_some(), "at {index}: {outcome:?}");
                if let Command::ChangeSettings { by: None, changes } = command {
                    self.change_settings(changes, outcome);
                }
            }
            Command::Import { by, .. } | Command::SetSeed { by: by @ Some(_), .. } => {
                assert!(self.level >= FeatureLevel::CHECKED_IMPORTS, "entry {index} is one that not all peers know");
                assert_eq!(matches!(outcome, Outcome::Denied(_)), by.is_some(), "at {index}: {outcome:?}");
            }
            Command::HandOver { by } => {
                assert!(self.level >= FeatureLevel::HAND_OVERS, "entry {index} is one that not all peers know");
                assert_eq!(matches!(outcome, Outcome::Denied(_)), by.is_some(), "at {index}: {outcome:?}");
            }
            Command::Outside { by, .. } => {
                assert!(self.level >= FeatureLevel::EVENTS, "entry {index} is one that not all peers know");
                assert_eq!(matches!(outcome, Outcome::Denied(_)), by.is_some(), "at {index}: {outcome:?}");
            }
            Command::SetSeed { by: None, .. } => {
                self.level = self.level.max(FeatureLevel::SECRET_SEED);
                assert_eq!(*outcome, Outcome::Level(self.level), "at {index}");
            }
            Command::RaiseLevel { level } => {
                assert!(*level != FeatureLevel::SECRET_SEED, "entry {index} reaches that level without a seed");
                self.level = self.level.max(*level);
                assert_eq!(*outcome, Outcome::Level(self.level), "at {index}");
            }
        }
        matches!(command, Command::Write { .. } | Command::WriteBy { .. })
    }

    pub fn settings(&self) -> ClusterSettings {
        self.settings
    }

    /// Applies all changes, or none.
    fn change_settings(&mut self, changes: &[Setting], outcome: &Outcome) {
        if matches!(outcome, Outcome::Written(Err(CommandError::Fault(_)))) {
            return;
        }
        let is_repeated = matches!(changes, [one, other] if discriminant(one) == discriminant(other));
        if is_repeated || changes.contains(&Setting::MaxLogCount(0)) {
            return assert!(matches!(outcome, Outcome::SettingsNotChanged(_)), "{changes:?}: {outcome:?}");
        }
        assert_eq!(*outcome, Outcome::SettingsChanged(changes.to_vec()));
        let ClusterSettings { base, extended, .. } = &mut self.settings;
        for change in changes {
            match *change {
                Setting::QueryFuel(fuel) => base.budgets.query_fuel = fuel,
                Setting::MaxLogCount(count) => base.max_log_count = count,
                Setting::MinLogPercent(percent) => base.min_log_percent = percent,
                Setting::KeptLogCount(count) => base.kept_log_count = count,
                Setting::MaxSessions(count) => base.max_sessions = count,
                Setting::MaxUnacknowledged(count) => base.max_unacknowledged = count,
                Setting::Timers(are_on) => extended.timers = are_on,
                Setting::ArchiveTarget(target) => extended.archive_target = target,
                Setting::EventRetentionMs(ms) => extended.event_retention_ms = ms,
                other => panic!("the model lacks {other:?}"),
            }
        }
    }

    fn set_access(&mut self, index: Index, expected: Index, list: &AccessList, outcome: &Outcome) {
        let (_, set_at) = self.readers;
        if expected != set_at {
            return assert_eq!(*outcome, Outcome::AccessNotSet(AccessRefusal::Changed { now: set_at }));
        }
        assert_eq!(*outcome, Outcome::AccessSet(AccessControl { list: list.clone(), set_at: index }));
        let readers = list.named.iter().filter(|(_, access)| **access == Access::Read);
        self.readers = (readers.map(|(client, _)| client.clone()).collect(), index);
    }

    fn open(&mut self, index: Index, terms: &SessionTerms, outcome: &Outcome) {
        if self.open.len() as u64 >= self.settings.base.max_sessions {
            assert_eq!(*outcome, Outcome::Refused(SessionRefusal::TooManySessions));
            return;
        }
        assert_eq!(*outcome, Outcome::Opened(terms.clone()));
        self.open.insert(SessionId(index.0), Open { timeout_ms: terms.timeout_ms, run: 0, acked_up_to: 0 });
    }

    /// Returns the expected outcome of a session's command, or `None` if the command must run.
    fn expected(&mut self, session: SessionId, seq: u64, acked_up_to: u64) -> Option<Outcome> {
        let refused = |refusal| Some(Outcome::Refused(refusal));
        let Some(open) = self.open.get_mut(&session) else { return refused(SessionRefusal::Expired) };
        open.acked_up_to = open.acked_up_to.max(acked_up_to.min(open.run));
        if seq <= open.acked_up_to {
            return refused(SessionRefusal::AlreadyAcknowledged);
        }
        if seq <= open.run {
            let (index, reply) = self.runs[&(session, seq)].clone();
            return Some(Outcome::Answered { session, seq, index, reply });
        }
        if seq > open.run + 1 {
            return refused(SessionRefusal::OutOfOrder { expected: open.run + 1 });
        }
        if open.run - open.acked_up_to >= self.settings.base.max_unacknowledged {
            return refused(SessionRefusal::TooManyUnacknowledged);
        }
        open.run += 1;
        None
    }

    fn check_command(
        &mut self,
        (session, seq): (SessionId, u64),
        index: Index,
        expected: Option<Outcome>,
        outcome: &Outcome,
        owned: Option<&Bytes>,
    ) -> bool {
        if let Some(expected) = expected {
            assert_eq!(*outcome, expected, "command {seq} of session {session} at {index}");
            return false;
        }
        let Outcome::Answered { session: of, seq: number_of, index: at, reply } = outcome else {
            panic!("command {seq} of session {session} at {index} has not run: {outcome:?}");
        };
        assert_eq!((*of, *number_of, *at), (session, seq, index));
        let before = self.runs.insert((session, seq), (index, reply.clone()));
        assert_eq!(before, None, "command {seq} of session {session} runs twice");
        if let (Some(data), Ok(_)) = (owned, reply) {
            self.owned.entry(session).or_default().insert(backend::number_of(data));
        }
        true
    }

    fn end(&mut self, session: SessionId, end: SessionEnd, index: Index, outcome: &Outcome, now_ms: u64) {
        if self.level >= FeatureLevel::FINISHED_ENDS && self.orphaned.contains(&session) {
            return self.retry_end(session, end, outcome);
        }
        let Some(Open { timeout_ms, .. }) = self.open.remove(&session) else {
            assert_eq!(*outcome, Outcome::Refused(SessionRefusal::Expired));
            return;
        };
        match outcome {
            Outcome::Orphaned { session: of, end: as_, .. } => {
                assert_eq!((*of, *as_), (session, end));
                self.orphaned.insert(session);
            }
            outcome => {
                assert_eq!(*outcome, Outcome::Ended { session, end });
                self.owned.remove(&session);
            }
        }
        self.ended.insert(session, Ended { index, end, at_ms: now_ms, timeout_ms });
        self.check_lifetime(session);
    }

    fn retry_end(&mut self, session: SessionId, end: SessionEnd, outcome: &Outcome) {
        if !matches!(outcome, Outcome::Orphaned { session: of, .. } if *of == session) {
            assert_eq!(*outcome, Outcome::Ended { session, end });
            self.orphaned.remove(&session);
            self.owned.remove(&session);
        }
    }

    /// Asserts that the backend holds exactly the data of open and orphaned sessions. `answer` lists the data that it
    /// holds.
    pub fn check_owned(&self, answer: &Bytes) {
        let found: BTreeSet<_> = words(answer).chunks(2).map(|pair| (SessionId(pair[0]), pair[1])).collect();
        let numbers = |(session, numbers): (&SessionId, &BTreeSet<u64>)| {
            numbers.iter().map(|number| (*session, *number)).collect::<Vec<_>>()
        };
        let expected: BTreeSet<_> = self.owned.iter().flat_map(numbers).collect();
        assert_eq!(found, expected, "ephemeral data exists while its session is open");
    }

    /// Records a confirmation that the session was open when the request sent at `sent_ms` arrived.
    pub fn confirm_open(&mut self, session: SessionId, sent_ms: u64) {
        let timeout_ms = match (self.open.get(&session), self.ended.get(&session)) {
            (Some(open), _) => open.timeout_ms,
            (None, Some(ended)) => ended.timeout_ms,
            (None, None) => panic!("{session} was never opened"),
        };
        let until_ms = self.alive_until_ms.entry(session).or_default();
        *until_ms = (*until_ms).max(sent_ms + timeout_ms);
        self.check_lifetime(session);
    }

    fn check_lifetime(&self, session: SessionId) {
        if let (Some(ended), Some(until_ms)) = (self.ended.get(&session), self.alive_until_ms.get(&session)) {
            assert!(
                ended.end == SessionEnd::Closed || *until_ms <= ended.at_ms,
                "{session} has expired at {} ms, and its client was told that it lives until {until_ms} ms",
                ended.at_ms,
            );
        }
    }

    pub fn orphaned(&self) -> usize {
        self.orphaned.len()
    }

    pub fn is_orphan(&self, session: SessionId) -> bool {
        self.orphaned.contains(&session)
    }

    /// Records an upgrade. Below the level of finished ends, the new backend has removed the data that ended sessions left behind.
    pub fn upgraded(&mut self, index: Index) {
        assert!(self.level >= FeatureLevel::UPGRADES, "entry {index} is one that not all peers support");
        self.upgrades.push(index);
        for session in self.orphaned.extract_if(.., |_| self.level < FeatureLevel::FINISHED_ENDS) {
            self.owned.remove(&session);
        }
    }

    /// Returns whether the entry at `index` replaced the backend.
    pub fn is_upgrade(&self, index: Index) -> bool {
        self.upgrades.contains(&index)
    }

    /// Returns the first upgrade after `since`. An upgrade fires all triggers.
    pub fn first_upgrade(&self, since: Index) -> Option<Index> {
        self.upgrades.iter().copied().find(|index| *index > since)
    }

    pub fn has_ended(&self, session: SessionId) -> bool {
        self.ended.contains_key(&session)
    }

    /// Returns the entry that ended a session, and how the session ended.
    pub fn end_of(&self, session: SessionId) -> (Index, SessionEnd) {
        let ended = &self.ended[&session];
        (ended.index, ended.end)
    }

    /// Checks a reply that a client has received.
    pub fn answered(&self, session: SessionId, seq: u64, index: Index, reply: &CommandReply) {
        let run = self.runs.get(&(session, seq));
        assert_eq!(run, Some(&(index, reply.clone())), "command {seq} of session {session} was not answered so");
    }

    /// Returns the first change to any of `keys` after `since`.
    pub fn first_change(&self, keys: &[Key], since: Index) -> Option<Index> {
        let first = |key| {
            let changes = self.changes.get(key)?;
            changes.get(changes.partition_point(|index| *index <= since)).copied()
        };
        keys.iter().filter_map(first).min()
    }
}
