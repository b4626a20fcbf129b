//! Runs random sequences of everything that touches a service's data on a real machine. After each step, it compares
//! all rows, timers, indexes and IDs with a [`Model`]. A seed determines the whole sequence. To run any range of seeds:
//!
//! ```text
//! DATA_MODEL_FROM=0 DATA_MODEL_SEEDS=5000 tests/core/whole data_model --nocapture
//! ```
//!
//! The steps are calls, timers, expiries, changes of settings, upgrades, exports, imports, undos, backups and restores. Half
//! of the seeds run near the quota. The service is native code, and files are JSON lines: the SDKs, CSV and the commands
//! have their own tests.
//!
//! The model does not count bytes. If the quota refuses an entry, a copy of the machine with a larger quota must show
//! that the entry would not have fitted.

mod calls;
mod cluster;
mod files;
mod items;
mod model;
mod restores;
mod shop;
mod upgrades;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft::machine::{Command, Moment, Outcome};
use zraft::raft::Payload;

use crate::sample::Seeds;
use cluster::Cluster;
use files::File;
use items::{Item, Items};
use model::{EPOCH_MS, Model, Refusal};
use restores::Backup;
use shop::{Build, Call, Indexes};

const SEEDS: Seeds = Seeds { name: "DATA_MODEL", sample: 10, whole: 200 };
const STEPS: usize = 120;
/// Late enough that all IDs have as many digits, so that the names of timers sort as their IDs do.
const START_MS: u64 = EPOCH_MS + 30_000_000_000;
const FULL: Refusal = "the state is full";

/// The events that a whole run must include.
const MUST_OCCUR: &[(&str, &[&str])] = &[
    ("call", &["done", "unique index", FULL]),
    ("expiry", &["hidden", "with timers off"]),
    ("file", &["migration", "receipts", "tip", "version"]),
    ("import", &["done", "converted", "in parts", "raises IDs", "too small", "unique index", FULL]),
    ("restore", &["done", "loses IDs", "by an export"]),
    ("timer", &["done", "done in a full state", "failed", "changed"]),
    ("undo", &["done", "skips"]),
    ("upgrade", &["done", "converts", "migrates", "drops", "prepared", "in a full state"]),
    ("upgrade", &["without consent", "no progress", "unique index", FULL]),
];

type Counts = BTreeMap<(&'static str, &'static str), u64>;

struct Sequence {
    rng: ChaCha8Rng,
    now_ms: u64,
    cluster: Cluster,
    model: Model,
    /// The build that the next upgrade switches to.
    next_build: Option<Build>,
    exports: Vec<File>,
    undos: Vec<File>,
    backups: Vec<Backup>,
    /// The orders that calls have deleted, so that later ones can write them again.
    deleted: Vec<u64>,
    /// The highest ID and the highest index in any timeline of the cluster.
    highest_id: u64,
    highest_index: u64,
    /// The steps so far, for the report of a failure.
    story: Vec<String>,
    counts: Counts,
}

impl Sequence {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let build = upgrades::first_build(&mut rng);
        Self {
            rng,
            now_ms: START_MS,
            cluster: Cluster::create(build, START_MS),
            model: Model::new(build),
            next_build: None,
            exports: Vec::new(),
            undos: Vec::new(),
            backups: Vec::new(),
            deleted: Vec::new(),
            highest_id: 0,
            highest_index: 0,
            story: vec![format!("{build:?}")],
            counts: Counts::new(),
        }
    }

    fn run(&mut self) {
        if self.rng.random() {
            self.call(&Call::AddBallast);
        }
        for _ in 0..STEPS {
            // Entries can share their time, and can precede the one that deletes expired rows.
            if self.rng.random() {
                self.now_ms += self.rng.random_range(0..300);
            }
            self.step();
            self.compare();
        }
        self.check_housekeeping();
        self.move_by_export();
    }

    fn step(&mut self) {
        match self.rng.random_range(0..200) {
            0..80 => self.any_call(),
            80..102 => self.wait(),
            102..106 => self.change_timer(),
            106..120 => self.change_settings(),
            120..132 => self.prepare(),
            132..146 => self.upgrade(),
            146..154 => self.save_export(),
            154..166 => self.import_export(),
            166..172 => self.import_edited(),
            172..186 => self.undo(),
            186..192 => self.back_up(),
            192..197 => self.restore(),
            197..199 => self.cluster.restart(),
            _ => self.move_by_export(),
        }
    }

    fn count(&mut self, step: &'static str, event: &'static str) {
        *self.counts.entry((step, event)).or_default() += 1;
    }

    fn count_if(&mut self, has_occurred: bool, step: &'static str, event: &'static str) {
        if has_occurred {
            self.count(step, event);
        }
    }

    fn note(&mut self, step: impl Debug) {
        self.story.push(format!("{} ms: {step:?}", self.now_ms));
    }

    /// Brings the model to the time of the next entry, and returns that entry's moment.
    fn next_moment(&mut self) -> Moment {
        let has_expired = self.model.expire(self.now_ms);
        self.count_if(has_expired, "expiry", "hidden");
        Moment { index: self.cluster.machine.applied().index.0 + 1, time_ms: self.now_ms }
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        self.next_moment();
        self.cluster.apply(Payload::Data(command.encode()), self.now_ms)
    }

    /// Applies an entry to the machine and to the model, and compares their results. Returns the result, unless the
    /// entry was refused. It may be refused as full only if it would take the state beyond `limit_bytes`.
    fn attempt<T: Debug + PartialEq>(
        &mut self,
        step: &'static str,
        payload: Payload,
        limit_bytes: u64,
        result_of: impl Fn(Outcome) -> Result<T, String>,
        predict: impl FnOnce(&mut Model, Moment) -> Result<T, Refusal>,
    ) -> Option<T> {
        let at = self.next_moment();
        let mut model = self.model.clone();
        let expected = predict(&mut model, at);
        let mut roomy = self.cluster.with_room();

        match (result_of(self.cluster.apply(payload.clone(), at.time_ms)), expected) {
            (Ok(result), Ok(expected)) if result == expected => {
                self.count(step, "done");
                self.model = model;
                return Some(result);
            }
            (Err(reason), Err(cause)) if reason.contains(cause) => self.count(step, cause),
            (Err(reason), Ok(expected)) if reason.contains(FULL) => {
                assert_eq!(result_of(roomy.apply(payload, at.time_ms)), Ok(expected));
                assert!(roomy.size_bytes() > limit_bytes, "the {step} fits, but {reason}");
                self.count(step, FULL);
            }
            (result, expected) => panic!("the {step} comes to {result:?}, not {expected:?}"),
        }
        self.note("refused");
        None
    }

    /// Returns the size that the next call or import may leave.
    fn limit_bytes(&self) -> u64 {
        self.cluster.quota_bytes().max(self.cluster.size_bytes())
    }

    fn is_full(&self) -> bool {
        self.cluster.size_bytes() > self.cluster.quota_bytes()
    }

    fn compare(&mut self) {
        let items: Items = self.cluster.items().iter().map(Item::decode).collect();
        assert_eq!(items, self.model.items, "the rows and timers");
        let answer = self.cluster.machine.query(&shop::request("indexes", &())).expect("the shop never crashes");
        assert_eq!(shop::result::<Indexes>(&answer.reply.expect("a result")), self.model.indexes(), "the indexes");
        assert_eq!(self.cluster.last_id(), self.model.last_id, "the last ID");

        self.highest_id = self.highest_id.max(self.model.last_id);
        self.highest_index = self.highest_index.max(self.cluster.machine.applied().index.0);
    }
}

#[test]
fn no_sequence_of_steps_loses_data_or_repeats_an_id() {
    let mut counts = Counts::new();
    for seed in SEEDS.range() {
        let mut sequence = Sequence::new(seed);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| sequence.run())) {
            eprintln!("{}", sequence.story.join("\n"));
            eprintln!("to repeat it: DATA_MODEL_FROM={seed} DATA_MODEL_SEEDS=1 cargo test --test core data_model");
            resume_unwind(panic);
        }
        sequence.counts.into_iter().for_each(|(event, count)| *counts.entry(event).or_default() += count);
    }

    println!("{} sequences of {STEPS} steps", SEEDS.count());
    counts.iter().for_each(|((step, event), count)| println!("{count:>8} {step}: {event}"));
    let required = MUST_OCCUR.iter().flat_map(|(step, events)| events.iter().map(|event| (*step, *event)));
    let missing = required.filter(|event| !counts.contains_key(event));
    SEEDS.check_coverage(missing.map(|(step, event)| format!("{step}: {event}")));
}
