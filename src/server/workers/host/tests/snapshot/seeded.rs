//! Gives a host random jobs, shortages and damage, and finishes its tasks in any order. Whatever copies it drops or
//! builds meanwhile, its outcomes, its answers and its memory must be those of a host to which nothing happens.

use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::feature_level::FeatureLevel;
use crate::raft::Upgrade;
use crate::replica::Fingerprint;

const HIDDEN: &[u8] = include_bytes!("../../../../../../tests/components/hidden.wasm");
const REFUSING: &[u8] = include_bytes!("../../../../../../tests/components/hidden-refusing.wasm");

/// `HOST_SEEDS` replaces it.
const SEEDS: u64 = 12;
const STEPS: usize = 120;

/// More than a machine that always counts as small, and less than the budget.
const BALLAST: &str = "leak 6000";

enum Task {
    Read(ReadTask),
    Build(BuildTask),
    Snapshot(SnapshotTask),
}

/// A host, and the part of its replica that it needs.
struct Driver {
    peer: TestPeer,
    host: MachineHost,
    tasks: Vec<Task>,
    /// The reported entries, with their hash chains.
    chains: BTreeMap<Index, HashChain>,
    /// The faults on which the host has ruled, as a leader would.
    rulings: BTreeMap<Index, Ruling>,
    /// The entries that the host has not reported yet.
    pending: Vec<Entry>,
    snapshot: Option<SnapshotMeta>,
    is_snapshot_running: bool,
    is_state_lost: bool,
    /// The state and the reply of each answered query.
    answers: Vec<(Index, Bytes)>,
    fingerprints: BTreeMap<Index, Fingerprint>,
}

impl Driver {
    fn new(isolation: Isolation) -> Self {
        let peer = TestPeer::with_log(&["use", "use"]).with_component(HIDDEN);
        peer.store.components().put(Digest::of(REFUSING), REFUSING).unwrap();
        let host = peer.host(isolation);
        Self {
            chains: BTreeMap::from([host.at()]),
            peer,
            host,
            tasks: Vec::new(),
            rulings: BTreeMap::new(),
            pending: Vec::new(),
            snapshot: None,
            is_snapshot_running: false,
            is_state_lost: false,
            answers: Vec::new(),
            fingerprints: BTreeMap::new(),
        }
    }

    fn applied(&self) -> Index {
        *self.chains.last_key_value().unwrap().0
    }

    fn last(&self) -> Index {
        self.pending.last().map_or(self.applied(), |entry| entry.index)
    }

    fn run(&mut self, job: MachineJob) {
        let events = self.host.run(job);
        let Tasks { reads, builds, snapshot } = self.host.take_tasks();
        self.tasks.extend(reads.into_iter().map(Task::Read));
        self.tasks.extend(builds.into_iter().map(Task::Build).chain(snapshot.map(Task::Snapshot)));
        events.into_iter().for_each(|event| self.on(event));
    }

    fn on(&mut self, event: MachineEvent) {
        match event {
            MachineEvent::Applied(applied) => {
                self.chains.extend(applied.iter().map(|applied| (applied.position.index, applied.chain)));
                let last = self.applied();
                self.pending.retain(|entry| entry.index > last);
            }
            MachineEvent::ApplyFailure(failure) => {
                self.rulings.insert(failure.on, Ruling::Skip(failure.fault));
                self.apply(self.pending.clone());
            }
            MachineEvent::SnapshotTaken(meta, _) => {
                let (snapshot, discard_through) = (Some(meta.clone().into()), Some(meta.position));
                self.peer.write(Write { snapshot, discard_through, ..Write::new(WriteToken(2)) });
                self.snapshot = Some(meta);
                self.is_snapshot_running = false;
            }
            MachineEvent::SnapshotDeclined | MachineEvent::SnapshotFailed(_) => self.is_snapshot_running = false,
            MachineEvent::Answered(answers) => {
                let reply = |answer: QueryAnswer| Some((answer.index, answer.result.ok()?.reply.unwrap()));
                self.answers.extend(answers.into_iter().filter_map(reply));
            }
            MachineEvent::Hashed { at, fingerprint, .. } => drop(self.fingerprints.insert(at, fingerprint)),
            MachineEvent::StateLost(_) => self.is_state_lost = true,
            MachineEvent::Stopped(reason) => panic!("the peer stops: {reason}"),
            MachineEvent::Defect(defect) => panic!("an exact backend has no defect: {defect:?}"),
            _ => {}
        }
    }

    fn append(&mut self, payload: Payload) {
        let entry = Entry { payload, ..entry(self.last().0 + 1, "") };
        self.peer.append(vec![entry.clone()]);
        self.pending.push(entry.clone());
        self.apply(vec![entry]);
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        let ruling = |entry: &Entry| Some((entry.index, self.rulings.get(&entry.index)?.clone()));
        let rulings = Rulings { rulings: entries.iter().filter_map(ruling).collect(), ..Rulings::default() };
        self.run(MachineJob::Replica(Job::Apply(Run { entries, rulings })));
    }

    /// A query on a shared machine would move the addresses that replies show.
    fn ask(&mut self) {
        if self.host.isolation == Isolation::Separate {
            self.run(MachineJob::Replica(Job::Query(self.applied(), vec![query(0, "uses")])));
        }
    }

    fn hash(&mut self) {
        self.run(MachineJob::Replica(Job::Hash(self.last())));
    }

    fn begin_snapshot(&mut self) {
        let is_new = self.snapshot.as_ref().is_none_or(|snapshot| snapshot.position.index < self.last());
        if is_new && !std::mem::replace(&mut self.is_snapshot_running, true) {
            self.run(MachineJob::Replica(Job::Snapshot(meta(self.last().0))));
        }
    }

    fn set_room(&mut self, has_room: bool) {
        self.host.common.source.memory = MemoryGauge::of_meter(u64::from(!has_room), self.host.meter());
        self.run(if has_room { MachineJob::RetryStart } else { MachineJob::Shrink });
    }

    fn finish_task(&mut self, position: usize) {
        match self.tasks.remove(position) {
            Task::Read(task) => {
                let ReadResult { event, job } = task.run();
                event.into_iter().for_each(|event| self.on(event));
                job.into_iter().for_each(|job| self.run(job));
            }
            Task::Build(task) => self.run(MachineJob::Built(task.run())),
            Task::Snapshot(task) => self.run(task.run()),
        }
    }

    fn settle(&mut self) {
        self.set_room(true);
        while !self.tasks.is_empty() {
            self.finish_task(0);
            self.set_room(true);
        }
    }

    /// Takes the snapshot away from a running machine, which must keep the state until it has written another.
    fn lose_snapshot(&mut self, rng: &mut ChaCha8Rng) {
        self.settle();
        self.hash();
        self.peer.store.snapshots().remove(PEER).unwrap();
        self.run(MachineJob::CheckDamage);

        for _ in 0..rng.random_range(0..4) {
            match rng.random_range(0..3) {
                0 => self.run(MachineJob::Unload),
                1 => self.run(MachineJob::Shrink),
                _ => self.ask(),
            }
        }
        self.begin_snapshot();
        self.settle();
    }

    fn step(&mut self, rng: &mut ChaCha8Rng) {
        match rng.random_range(0..30) {
            0..8 => self.ask(),
            8..10 => self.hash(),
            10..13 => self.begin_snapshot(),
            13..15 => self.run(MachineJob::Unload),
            15..18 => self.set_room(rng.random_ratio(2, 3)),
            18 => self.lose_snapshot(rng),
            _ if self.tasks.is_empty() => {}
            _ => self.finish_task(rng.random_range(0..self.tasks.len())),
        }
    }
}

fn any_payload(rng: &mut ChaCha8Rng) -> Payload {
    match rng.random_range(0..20) {
        0 => Payload::Data(Command::HandOver { by: None }.encode()),
        1 => Payload::Upgrade(Upgrade { from: Digest::of(HIDDEN), to: Digest::of(REFUSING), migration: None }.into()),
        2 => entry(0, "panic").payload,
        3 => entry(0, BALLAST).payload,
        _ => entry(0, "use").payload,
    }
}

/// Returns a driver that has hashed and asked its machine after each entry.
fn undisturbed(payloads: Vec<Payload>, rulings: &BTreeMap<Index, Ruling>) -> Driver {
    // A leader skips a hand-over for which its node has no room.
    let is_for_memory =
        |ruling: &Ruling| matches!(ruling, Ruling::Skip(fault) if fault.kind == GuestFault::OutOfMemory);
    let mut driver = Driver::new(Isolation::Separate);
    driver.rulings = rulings.clone();
    driver.rulings.retain(|_, ruling| is_for_memory(ruling));

    for payload in payloads {
        driver.append(payload);
        driver.settle();
        driver.hash();
        driver.ask();
        driver.settle();
    }
    driver
}

fn run(seed: u64) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let isolation = *[Isolation::Separate, Isolation::Separate, Isolation::Shared].choose(&mut rng).unwrap();
    let mut subject = Driver::new(isolation);
    subject.host.backend().run_time = [Duration::ZERO, Duration::from_secs(1)][rng.random_range(0..2)];
    subject.host.backend().large_state_bytes = [0, u64::MAX][rng.random_range(0..2)];

    let raise = Command::RaiseLevel { level: FeatureLevel::EXACT_SNAPSHOTS };
    let mut payloads = vec![Payload::Data(raise.encode()), entry(0, BALLAST).payload];
    payloads.iter().for_each(|payload| subject.append(payload.clone()));
    for _ in 0..STEPS {
        if rng.random_ratio(1, 3) {
            let payload = any_payload(&mut rng);
            subject.append(payload.clone());
            payloads.push(payload);
        } else {
            subject.step(&mut rng);
        }
    }
    subject.settle();
    subject.hash();

    let reference = undisturbed(payloads, &subject.rulings);
    assert!(!subject.is_state_lost, "seed {seed}: the last good copy was dropped");
    assert_eq!(subject.chains, reference.chains, "seed {seed}");
    for answer in subject.answers.iter().filter(|(at, _)| *at > Index(3)) {
        assert!(reference.answers.contains(answer), "seed {seed}: {answer:?}");
    }
    assert!(subject.fingerprints.contains_key(&subject.last()), "seed {seed}");
    for (at, fingerprint) in &subject.fingerprints {
        assert_eq!(*fingerprint, reference.fingerprints[at], "seed {seed}, entry {at}");
    }
}

#[test]
fn no_job_shortage_or_damage_changes_an_exact_machine() {
    let count = std::env::var("HOST_SEEDS").map_or(SEEDS, |count| count.parse().unwrap());
    (0..count).for_each(run);
}

#[test]
fn a_memory_that_has_served_a_query_is_not_compared_until_its_next_hand_over() {
    let mut driver = Driver::new(Isolation::Shared);
    let has_hash = |driver: &mut Driver| {
        driver.hash();
        driver.fingerprints[&driver.last()].hash.is_some()
    };
    driver.append(Payload::Data(Command::RaiseLevel { level: FeatureLevel::EXACT_SNAPSHOTS }.encode()));
    assert!(has_hash(&mut driver));

    driver.run(MachineJob::Replica(Job::Query(driver.last(), vec![query(0, "uses")])));
    driver.begin_snapshot();
    driver.host = driver.peer.new_host(Isolation::Separate);
    driver.run(MachineJob::Start(driver.snapshot.clone()));
    assert!(!has_hash(&mut driver));

    driver.append(Payload::Data(Command::HandOver { by: None }.encode()));
    assert!(has_hash(&mut driver));
}
