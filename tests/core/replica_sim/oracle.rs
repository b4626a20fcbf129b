//! The test oracle: the history that all replicas must agree on, and against which answers to clients are checked.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use zraft::feature_level::FeatureLevel;
use zraft::machine::{
    Applied, BackendReply, Budget, Caller, Command, ComponentSource, Factory, Fault, Key, Machine, Outcome, Ruling,
    Rulings, StateUsage,
};
use zraft::protocol::{BackendFault, CommandError, CommandReply};
use zraft::raft::{Entry, Payload};
use zraft::service::Service;
use zraft::settings::{Budgets, ClusterSettings};
use zraft::types::{Digest, HashChain, Index, Term};

use super::backend::{
    ALL_KEYS, Factories, KeyState, OWNERS, QUERY_HEAD_BYTES, command, events_of, number, number_of, version_of, words,
};
use super::fuel::Price;
use super::node::{Node, Plan};
use super::outside::{StreamModel, Summary};
use super::promises::SessionPromises;
use super::seats;
use super::verdicts::{Need, Verdicts};

/// An applied entry with its results.
struct Record {
    entry: Entry,
    outcome: Outcome,
    chain: HashChain,
    changed: Vec<Key>,
    is_skipped: bool,
    settings: ClusterSettings,
    /// The size of a service's state, which includes the indexes that no query can read yet.
    usage: Option<StateUsage>,
    is_preparing: bool,
    outside: Summary,
}

/// The history of the cluster. It grows whenever the first replica reports an entry as applied.
pub struct Oracle {
    /// The reference machine, which applies entries one at a time and is never restored.
    machine: Machine,
    /// Provides every version of the backend.
    versions: AllVersions,
    /// The model of the cluster's service, if it runs one.
    pub seats: Option<seats::Model>,
    pub streams: StreamModel,
    pub verdicts: Verdicts,
    /// The component that runs the next entries.
    component: Digest,
    /// The applied entries. The entry with log index `i` is stored at `i - 1`.
    records: Vec<Record>,
    /// For each key, its states with the entries that led to them.
    states: BTreeMap<Key, Vec<(Index, Bytes)>>,
    /// The log index of each written number.
    placed: BTreeMap<u64, Index>,
    /// Numbers whose writes were reported as not applied.
    never: BTreeSet<u64>,
    /// Writes whose clients do not know whether they were applied.
    unknown: BTreeSet<u64>,
    /// Acknowledged writes, with their log indexes.
    acknowledged: BTreeMap<u64, Index>,
    /// Writes that were reported as skipped, at entries that no replica has applied yet.
    skipped: BTreeMap<Index, (u64, BackendFault)>,
    /// The index of the latest state that any client has observed through a write or a read.
    known: Index,
    /// The entry that turned the archive on, if it is on.
    archiving_since: Option<Index>,
}

impl Oracle {
    pub fn new(Plan { genesis, runs_service, .. }: &Plan) -> Self {
        let factories = Factories::new(*runs_service, Price::CHEAPEST);
        let machine = Machine::start(genesis.clone(), &factories.of(genesis.component)).expect("numbers start");
        Self {
            streams: StreamModel::new(&machine),
            verdicts: Verdicts::default(),
            machine,
            versions: AllVersions(factories),
            seats: runs_service.then(seats::Model::default),
            component: genesis.component,
            records: Vec::new(),
            states: BTreeMap::new(),
            placed: BTreeMap::new(),
            never: BTreeSet::new(),
            unknown: BTreeSet::new(),
            acknowledged: BTreeMap::new(),
            skipped: BTreeMap::new(),
            known: Index::ZERO,
            archiving_since: None,
        }
    }

    /// Records that a client has observed the state at `index`.
    pub fn know(&mut self, index: Index) {
        self.known = self.known.max(index);
    }

    /// Returns the lowest index at which a read that starts now may be answered.
    pub fn known(&self) -> Index {
        self.known
    }

    pub fn last(&self) -> Index {
        Index(self.records.len() as u64)
    }

    pub fn last_chain(&self) -> HashChain {
        self.machine.chain()
    }

    fn record(&self, index: Index) -> &Record {
        let place = usize::try_from(index.0 - 1).expect("an index is small here");
        self.records.get(place).unwrap_or_else(|| panic!("no replica has applied entry {index}"))
    }

    /// Returns the term of an entry.
    pub fn term(&self, index: Index) -> Term {
        self.record(index).entry.term
    }

    /// Returns the size of the log after `index`, in bytes.
    pub fn log_bytes_behind(&self, index: Index) -> u64 {
        let records = self.records.iter().filter(|record| record.entry.index > index);
        records.map(|record| record.entry.size_bytes() as u64).sum()
    }

    fn chain_at(&self, index: Index) -> HashChain {
        if index == Index::ZERO { HashChain::default() } else { self.record(index).chain }
    }

    /// Checks the result of an entry that a replica has applied under `ruling`.
    pub fn applied(
        &mut self,
        entry: &Entry,
        reported: &Applied,
        ruling: Option<&Ruling>,
        promises: &mut SessionPromises,
        now_ms: u64,
    ) {
        if entry.index > self.last() {
            self.learn(entry, ruling, promises, now_ms);
            if let Some((number, fault)) = self.skipped.remove(&entry.index) {
                self.check_reply(number, entry.index, &Err(CommandError::Fault(fault)));
            }
        }
        let record = self.record(entry.index);
        assert_eq!(record.entry, *entry, "replicas apply the same entries");
        assert_eq!(record.outcome, reported.outcome, "replicas answer the same at {}", entry.index);
        assert_eq!(record.changed, reported.changed, "replicas change the same at {}", entry.index);
        assert_eq!(record.chain, reported.chain, "hash chains are equal at {}", entry.index);
    }

    fn learn(&mut self, entry: &Entry, ruling: Option<&Ruling>, promises: &mut SessionPromises, now_ms: u64) {
        let rulings = ruling.map(|ruling| (entry.index, ruling.clone())).into_iter().collect();
        let rulings = Rulings { budget: Budget::Unlimited, rulings };
        let before_ms = self.records.last().map_or(0, |record| record.entry.time_ms);
        assert!(entry.time_ms >= before_ms, "time goes back at entry {}", entry.index);
        let need = Need::of(entry, &self.machine, self.seats.as_ref());
        let applied = self.machine.apply(std::slice::from_ref(entry), &rulings, &mut self.versions);
        let applied = applied.expect("it was applied before").into_iter().next().expect("an outcome");
        self.verdicts.follow(entry, need, ruling, &applied.outcome);
        if let Some(seats) = &mut self.seats {
            let is_skipped = matches!(ruling, Some(Ruling::Skip(_)));
            for (key, state) in seats.follow(entry, &applied, is_skipped, &self.machine) {
                self.states.entry(key).or_default().push((entry.index, state));
            }
            self.follow_command(entry, &applied, promises, now_ms);
            return self.record_applied(entry, ruling, applied, promises.settings());
        }
        let mut query = |request: &[u8]| {
            let answer = self.machine.query(request).expect("numbers do not die");
            answer.reply.expect("numbers refuse no query")
        };
        for key in &applied.changed {
            let state = query(key).split_off(QUERY_HEAD_BYTES);
            self.states.entry(key.clone()).or_default().push((entry.index, state));
        }
        let mut events = Vec::new();
        if let Some(number) = self.follow_command(entry, &applied, promises, now_ms)
            && let Outcome::Written(Ok(reply)) | Outcome::Answered { reply: Ok(reply), .. } = &applied.outcome
        {
            let version = version_of(self.component);
            assert_eq!(words(reply).last(), Some(&version), "entry {} is run by another version", entry.index);
            events = events_of(version, number);
        }
        assert_eq!(applied.events, events, "the events of entry {}", entry.index);
        let answer = self.machine.query(&OWNERS).expect("numbers do not die");
        promises.check_owned(&answer.reply.expect("numbers refuse no query"));
        self.record_applied(entry, ruling, applied, promises.settings());
    }

    /// Returns the number that the entry has placed in the log, if any.
    fn follow_command(
        &mut self,
        entry: &Entry,
        applied: &Applied,
        promises: &mut SessionPromises,
        now_ms: u64,
    ) -> Option<u64> {
        if let Outcome::Upgraded { component, .. } = &applied.outcome {
            self.component = *component;
            promises.upgraded(entry.index);
        }
        if let Payload::Data(data) = &entry.payload {
            let command = Command::decode(data).expect("a command as it was written");
            let has_run = promises.applied(entry.index, &command, &applied.outcome, &applied.changed, now_ms);
            if let (
                true,
                Command::Write { data }
                | Command::WriteBy { data, .. }
                | Command::WriteOnce { data, .. }
                | Command::SessionWrite { data, .. },
            ) = (has_run, &command.without_claims())
            {
                let number = number_of(data);
                self.record_write(number, entry.index);
                return Some(number);
            }
        }
        None
    }

    fn record_applied(&mut self, entry: &Entry, ruling: Option<&Ruling>, applied: Applied, settings: ClusterSettings) {
        assert_eq!(self.machine.settings(), settings, "the settings at {}", entry.index);
        self.archiving_since = settings.extended.archive_target.map(|_| self.archiving_since.unwrap_or(entry.index));
        let outside = Summary::of(&self.machine);
        let has_rows =
            self.seats.as_ref().is_some_and(|seats| !seats.guests.rows_of(seats::outside::FOLLOWED_TABLE).is_empty());
        self.streams.follow_upgrade(entry, &applied.outcome, &self.machine, has_rows);
        self.streams.follow(entry, &applied, &self.machine, &outside);
        self.records.push(Record {
            entry: entry.clone(),
            outcome: applied.outcome,
            chain: applied.chain,
            changed: applied.changed,
            is_skipped: matches!(ruling, Some(Ruling::Skip(_))),
            settings,
            usage: self.machine.service().map(Service::usage),
            is_preparing: self.seats.as_ref().is_some_and(|seats| seats.guests.is_preparing()),
            outside,
        });
    }

    pub fn level(&self) -> FeatureLevel {
        self.machine.level()
    }

    /// Returns the entry that turned the archive on, if it is on.
    pub fn archiving_since(&self) -> Option<Index> {
        self.archiving_since
    }

    /// Returns whether an upgrade was being prepared at an entry.
    pub fn was_preparing(&self, index: Index) -> bool {
        self.record(index).is_preparing
    }

    /// Checks that a replay of these entries under these rulings would repeat the history.
    pub fn check_segment(&self, entries: &[Entry], rulings: &[(Index, Ruling)]) {
        for entry in entries {
            let record = self.record(entry.index);
            let is_skipped = rulings.iter().any(|(on, ruling)| *on == entry.index && matches!(ruling, Ruling::Skip(_)));
            assert_eq!((entry, is_skipped), (&record.entry, record.is_skipped), "the archive differs from the history");
        }
    }

    /// Asserts that the entries in a range, which the archive does not wait for, have only advanced the time.
    pub fn check_clock_only(&self, after: Index, last: Index) {
        for Record { entry, changed, .. } in (after.0 + 1..=last.0).map(|index| self.record(Index(index))) {
            let command = if let Payload::Data(data) = &entry.payload { Command::decode(data).ok() } else { None };
            let is_clock = matches!(command, Some(Command::AdvanceTime | Command::RunTimers { .. }));
            assert!(is_clock && changed.is_empty(), "the archive does not wait for {entry:?}");
        }
    }

    /// Checks the index and the reply that an administrator received for a command.
    pub fn administered(&mut self, command: &Command, index: Index, reply: &BackendReply) {
        let Record { entry, outcome, .. } = self.record(index);
        assert_eq!(entry.payload, Payload::Data(command.encode()), "{command:?} is acknowledged at a wrong index");
        match outcome {
            Outcome::Written(written) => assert_eq!(*written, reply.clone().map_err(CommandError::Refused)),
            Outcome::SettingsNotChanged(_) | Outcome::NoSuchTimer => assert!(reply.is_err(), "{outcome:?}"),
            _ => assert!(reply.is_ok(), "{outcome:?}"),
        }
        self.know(index);
    }

    /// Returns the next deadline, in log time.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.machine.next_deadline_ms()
    }

    /// Returns the component that runs the next entries.
    pub fn component(&self) -> Digest {
        self.component
    }

    /// Returns whether the backend still holds data of ended sessions because it crashed while ending them.
    pub fn has_orphans(&self) -> bool {
        self.machine.orphaned() > 0
    }

    /// Checks an upgrade that was reported to a client as successful.
    pub fn upgraded(&self, index: Index, to: Digest) {
        let outcome = &self.record(index).outcome;
        assert!(matches!(outcome, Outcome::Upgraded { component, .. } if *component == to), "{outcome:?}");
    }

    fn record_write(&mut self, number: u64, index: Index) {
        assert!(!self.never.contains(&number), "write {number} is in the log, but was reported as not applied");
        let before = self.placed.insert(number, index);
        assert_eq!(before, None, "write {number} is applied twice");
    }

    /// Checks the index and the reply that a client received for its write.
    pub fn acknowledged(&mut self, number: u64, index: Index, reply: &CommandReply) {
        self.check_reply(number, index, reply);
        self.know(index);
    }

    /// Checks a write that was reported as skipped, possibly before any machine reached its entry. A skipped entry
    /// changes nothing, so later reads may still show the state before it.
    pub fn skipped(&mut self, number: u64, index: Index, fault: BackendFault) {
        if index <= self.last() {
            self.check_reply(number, index, &Err(CommandError::Fault(fault)));
        } else {
            assert!(self.skipped.insert(index, (number, fault)).is_none(), "two writes are skipped at {index}");
        }
    }

    fn check_reply(&mut self, number: u64, index: Index, reply: &CommandReply) {
        assert_eq!(self.placed.get(&number), Some(&index), "write {number} is acknowledged at a wrong index");
        let outcome = Outcome::Written(reply.clone());
        assert_eq!(self.record(index).outcome, outcome, "write {number} gets the outcome of another");
        assert_eq!(self.acknowledged.insert(number, index), None, "write {number} is acknowledged twice");
    }

    /// Checks a write that was reported as denied.
    pub fn denied(&mut self, number: u64) {
        let index = *self.placed.get(&number).expect("only the machine denies a write here");
        let outcome = &self.record(index).outcome;
        assert!(
            matches!(outcome, Outcome::Written(Err(CommandError::Denied(_)))),
            "write {number} was not denied: {outcome:?}"
        );
        assert_eq!(self.acknowledged.insert(number, index), None, "write {number} is acknowledged twice");
        self.know(index);
    }

    /// Checks the index that a client received for a command in its session.
    pub fn session_acknowledged(&mut self, number: u64, index: Index) {
        assert_eq!(self.placed.get(&number), Some(&index), "command {number} is acknowledged at a wrong index");
        assert_eq!(self.acknowledged.insert(number, index), None, "command {number} is acknowledged twice");
    }

    /// Handles a command whose session ended before it was answered. Returns true if it has not run and therefore never
    /// will.
    pub fn never_if_not_placed(&mut self, number: u64) -> bool {
        let is_placed = self.placed.contains_key(&number);
        if is_placed {
            self.unknown.insert(number)
        } else {
            self.never.insert(number)
        };
        !is_placed
    }

    /// Records that a write was reported as definitely not applied.
    pub fn never(&mut self, number: u64) {
        assert!(!self.placed.contains_key(&number), "write {number} is in the log, but reported as not applied");
        self.never.insert(number);
    }

    /// Records that a write was reported as having an unknown outcome.
    pub fn unknown(&mut self, number: u64) {
        self.unknown.insert(number);
    }

    /// Checks a read. The answer must be the state at `index`, and must not be older than `floor`, which some client
    /// had already observed when the read began.
    pub fn read(&mut self, floor: Index, index: Index, keys: &[u8], answer: &Bytes) {
        assert_eq!(index, Index(number(&answer[..8])), "a read is answered with another index than that of its state");
        assert!(index >= floor, "a stale read: of {index}, when {floor} was known already");
        self.check_answer(index, keys, answer);
        self.know(index);
    }

    /// Checks the answer to a query for `keys`, including the index and time in its header.
    fn check_answer(&self, index: Index, keys: &[u8], answer: &Bytes) {
        let time_ms = if index == Index::ZERO { 0 } else { self.record(index).entry.time_ms };
        let states = keys.iter().map(|key| self.state(*key, index));
        let expected = [command(index.0), command(time_ms)].into_iter().chain(states).collect::<Vec<_>>().concat();
        assert_eq!(answer, &expected, "an answer differs from the state at {index}");
    }

    /// Returns the state of a key after the entry at `index`.
    fn state(&self, key: u8, index: Index) -> Bytes {
        let states = self.states.get(&[key][..]).map(Vec::as_slice).unwrap_or_default();
        match states.partition_point(|(since, _)| *since <= index) {
            0 if self.seats.is_some() => seats::Model::nothing(),
            0 => vec![0; 8 * KeyState::WORDS].into(),
            after => states[after - 1].1.clone(),
        }
    }

    /// Checks a machine that was restored from a snapshot. Its hash chain is copied from the snapshot's head, so the
    /// chain alone proves nothing about the state.
    pub fn check_restored(&self, machine: &Machine) {
        let applied = machine.applied().index;
        assert_eq!(machine.chain(), self.chain_at(applied), "a restored machine at {applied} has a wrong hash chain");
        let Record { settings, usage, outside, .. } = self.record(applied);
        assert_eq!(Summary::of(machine), *outside, "at {applied}");
        assert_eq!((machine.settings(), machine.service().map(Service::usage)), (*settings, *usage), "at {applied}");
        if let Some(view) = machine.view() {
            let answer = view.query(&Caller::default(), &seats::request(&ALL_KEYS)).expect("no query dies");
            self.check_answer(applied, &ALL_KEYS, &seats::answer(&answer.reply.expect("no query is refused")));
        }
    }

    /// Returns whether a node's machine and its replica's reports both agree with the history.
    pub fn agrees_with(&self, node: &Node) -> bool {
        let machine = node.runner.machine().map(|machine| (machine.applied().index, machine.chain()));
        machine.is_some_and(|machine| self.knows(machine)) && self.knows(node.replica.machine())
    }

    /// Returns whether the history has this hash chain at this index.
    pub fn knows(&self, (at, chain): (Index, HashChain)) -> bool {
        at <= self.last() && chain == self.chain_at(at)
    }

    /// Checks that a replica's reports agree with the history, unless it has diverged.
    pub fn check_node(&self, node: &Node, may_memories_differ: bool) {
        let (applied, chain) = node.replica.machine();
        assert!(node.is_diverged || chain == self.chain_at(applied), "{} has a wrong hash chain at {applied}", node.id);
        if !node.is_diverged && applied > Index::ZERO {
            assert_eq!(*node.replica.settings(), self.record(applied).settings, "{} at {applied}", node.id);
        }
        assert_eq!(node.replica.exceeded_margin(), None, "{} blames its engine, which is within the margin", node.id);
        let may_be_in_quarantine = node.is_diverged || node.is_backend_unavailable || may_memories_differ;
        assert!(
            may_be_in_quarantine || node.replica.quarantine().is_none(),
            "{} is in quarantine without reason",
            node.id
        );
        // The snapshot that ends a quarantine can be older than the state that it replaces.
        let is_outdated = node.is_diverged || node.has_unreported_restore();
        assert!(is_outdated || applied <= node.applied(), "{} reports unapplied entries", node.id);
        let status = node.replica.raft().status();
        assert!(status.snapshot.index <= node.applied() || !node.jobs.is_empty(), "{status:?}");
        assert_eq!(status.refused, 0, "correct peers send no invalid messages");
    }

    /// Asserts that all replicas are identical at the end of a run, and that every write in the log matches what was
    /// reported to its client.
    pub fn check_end<'a>(&self, nodes: impl Iterator<Item = &'a Node>, promises: &SessionPromises) {
        for node in nodes {
            assert_eq!(node.applied(), self.last(), "{} is behind", node.id);
            assert_eq!(node.replica.machine(), (self.last(), self.machine.chain()), "{} differs", node.id);
            assert_eq!(node.orphaned(), promises.orphaned(), "{} has other orphans", node.id);
            let known = node.replica.orphans();
            assert!(known.eq(self.machine.orphans()), "{} reports other orphans than it has", node.id);
            assert_eq!(node.runner.machine().map(Machine::component), Some(self.component), "{}", node.id);
            let state = node.runner.machine().and_then(service_state);
            assert!(state == service_state(&self.machine), "{} has another state", node.id);
            assert_eq!(node.runner.machine().map(Summary::of), Some(Summary::of(&self.machine)), "{}", node.id);
        }
        for number in self.placed.keys() {
            let fates = [self.acknowledged.contains_key(number), self.unknown.contains(number)];
            let known = fates.into_iter().filter(|fate| *fate).count();
            assert_eq!(known, 1, "write {number} is in the log, and its client was told something else");
        }
    }
}

/// Returns all bytes of a service's state, including its catalog and its indexes.
fn service_state(machine: &Machine) -> Option<Vec<Bytes>> {
    let mut chunks = Vec::new();
    let mut sink = |chunk| {
        chunks.push(chunk);
        Ok(())
    };
    machine.service()?.snapshot(Machine::MAX_CHUNK_BYTES, &mut sink).expect("the state can be read");
    Some(chunks)
}

/// Provides every version of the backend.
struct AllVersions(Factories);

impl ComponentSource for AllVersions {
    fn factory(&mut self, component: Digest, budgets: Budgets) -> Result<Factory, Fault> {
        Ok(self.0.for_entry(component, budgets))
    }
}
