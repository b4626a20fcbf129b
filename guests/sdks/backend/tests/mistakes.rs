//! The test cluster tells what is wrong now from what an upgrade would lose, and from what is harmless.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use zraft_backend::testing::Cluster;
use zraft_backend::{Apply, Backend, Bincode, Query};

thread_local! {
    static SINCE_INIT: Cell<u64> = const { Cell::new(0) };
}

/// Where a call takes a number from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Source {
    Count,
    SetOrder,
    /// As for a UUID.
    Random,
    Coin,
    Nanoseconds,
    Milliseconds,
    Skipped,
    Global,
    /// A skipped field that only queries change.
    Queries,
}

const HARMLESS: [Source; 6] =
    [Source::Count, Source::SetOrder, Source::Random, Source::Coin, Source::Nanoseconds, Source::Milliseconds];

#[derive(Serialize, Deserialize)]
enum Command {
    Return(Source),
    Store(Source),
}

#[derive(Default, Serialize, Deserialize)]
struct Jobs {
    set: HashSet<u64>,
    /// The order decides which variant's name a snapshot defines first.
    sources: HashMap<u64, Source>,
    list: Vec<u64>,
    #[serde(skip)]
    skipped: u64,
    #[serde(skip)]
    queries: Cell<u64>,
}

impl Jobs {
    fn number(&self, source: Source) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        match source {
            Source::Count => self.set.len() as u64,
            Source::SetOrder => *self.set.iter().next().unwrap(),
            Source::Random => RandomState::new().hash_one(0),
            Source::Coin => self.number(Source::Random) % 2,
            Source::Nanoseconds => now.as_nanos() as u64,
            Source::Milliseconds => now.as_millis() as u64,
            Source::Skipped => self.skipped,
            Source::Global => SINCE_INIT.get(),
            Source::Queries => self.queries.get(),
        }
    }
}

impl Backend for Jobs {
    const VERSION: &str = "jobs 1";
    type Codec = Bincode;
    type Command = Command;
    type Query = Source;
    type Reply = u64;

    fn init(_config: &[u8]) -> Result<Self, String> {
        SINCE_INIT.set(0);
        Ok(Self::default())
    }

    fn apply(&mut self, command: Command, at: &mut Apply) -> Result<u64, String> {
        self.set.insert(at.index());
        self.sources.insert(at.index(), HARMLESS[at.index() as usize % 3]);
        self.skipped += 1;
        SINCE_INIT.set(SINCE_INIT.get() + 1);

        match command {
            Command::Return(source) => return Ok(self.number(source)),
            Command::Store(source) => self.list.push(self.number(source)),
        }
        Ok(0)
    }

    fn query(&self, source: Source, _at: &mut Query) -> Result<u64, String> {
        self.queries.set(self.queries.get() + 1);
        Ok(self.number(source))
    }
}

fn run(command: Command, query: Source) -> Cluster<Jobs> {
    let mut cluster = Cluster::start(b"").unwrap();
    for _ in 0..8 {
        cluster.write(&command).unwrap();
        cluster.query(&query).unwrap();
    }
    cluster
}

fn failure_of(command: Command, query: Source) -> String {
    let panic = std::panic::catch_unwind(|| run(command, query).check()).expect_err("the mistake is found");
    *panic.downcast().unwrap()
}

#[test]
fn clocks_random_numbers_and_hash_tables_pass() {
    for source in HARMLESS {
        run(Command::Return(source), source).check();

        let mut cluster = run(Command::Store(source), source);
        cluster.restart();
        cluster.check();
    }
}

#[test]
fn unsaved_state_that_a_query_shows_would_be_lost_in_an_upgrade() {
    for source in [Source::Skipped, Source::Global] {
        let message = failure_of(Command::Store(Source::Random), source);
        assert!(message.contains("is hex:00 instead of hex:01") && message.contains("an upgrade"), "{message}");
    }
}

#[test]
fn unsaved_state_that_only_commands_show_might_be_the_next_key_of_a_library() {
    run(Command::Return(Source::Skipped), Source::Count).check();
}

#[test]
fn a_query_that_changes_later_commands_is_wrong_now() {
    for command in [Command::Return(Source::Queries), Command::Store(Source::Queries)] {
        let message = failure_of(command, Source::Count);
        assert!(message.contains("without the queries") && !message.contains("upgrade"), "{message}");
    }
}
