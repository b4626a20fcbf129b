//! The test cluster finds the usual reasons why a snapshot does not reproduce its backend.

use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};

use serde::{Deserialize, Serialize, Serializer};
use zraft_backend::testing::Cluster;
use zraft_backend::{Apply, Backend, Bincode, Query};

thread_local! {
    static GLOBAL: Cell<u32> = const { Cell::new(0) };
    static SINCE_INIT: Cell<u32> = const { Cell::new(0) };
}

/// Where a call takes a number from. Only `Count` is correct.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Source {
    Count,
    SetOrder,
    Skipped,
    Global,
    SinceInit,
}

const MISTAKES: [Source; 4] = [Source::SetOrder, Source::Skipped, Source::Global, Source::SinceInit];

#[derive(Serialize, Deserialize)]
enum Command {
    Return(Source),
    Store(Source),
    /// Copies the set into the list, whose order then is all that differs between runs.
    List,
}

#[derive(Default, Serialize, Deserialize)]
struct Jobs {
    #[serde(serialize_with = "sorted")]
    set: HashSet<u32>,
    list: Vec<u32>,
    #[serde(skip)]
    skipped: u32,
}

fn sorted<S: Serializer>(set: &HashSet<u32>, serializer: S) -> Result<S::Ok, S::Error> {
    BTreeSet::from_iter(set).serialize(serializer)
}

impl Jobs {
    fn number(&self, source: Source) -> u32 {
        match source {
            Source::Count => self.set.len() as u32,
            Source::SetOrder => *self.set.iter().next().unwrap(),
            Source::Skipped => self.skipped,
            Source::Global => GLOBAL.get(),
            Source::SinceInit => SINCE_INIT.get(),
        }
    }
}

impl Backend for Jobs {
    const VERSION: &str = "jobs 1";
    type Codec = Bincode;
    type Command = Command;
    type Query = Source;
    type Reply = u32;

    fn init(_config: &[u8]) -> Result<Self, String> {
        SINCE_INIT.set(0);
        Ok(Self::default())
    }

    fn apply(&mut self, command: Command, at: &mut Apply) -> Result<u32, String> {
        self.set.insert(at.index() as u32);
        self.skipped += 1;
        GLOBAL.set(GLOBAL.get() + 1);
        SINCE_INIT.set(SINCE_INIT.get() + 1);

        match command {
            Command::Return(source) => return Ok(self.number(source)),
            Command::Store(source) => self.list.push(self.number(source)),
            Command::List => self.list = self.set.iter().copied().collect(),
        }
        Ok(0)
    }

    fn query(&self, source: Source, _at: &mut Query) -> Result<u32, String> {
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

fn assert_names_causes(check: impl FnOnce() + std::panic::UnwindSafe) {
    let message = std::panic::catch_unwind(check).expect_err("the mistake is found").downcast::<String>().unwrap();
    for cause in ["HashMap", "#[serde(skip)]", "global variable"] {
        assert!(message.contains(cause), "{message}");
    }
}

#[test]
fn what_affects_no_result_passes() {
    let mut cluster = run(Command::Store(Source::Count), Source::Count);
    cluster.restart();
    cluster.check();
    cluster.check_queries();
}

#[test]
fn a_mistake_that_reaches_a_reply_is_found() {
    for mistake in MISTAKES {
        assert_names_causes(|| run(Command::Return(mistake), Source::Count).check());
    }
}

#[test]
fn a_mistake_that_reaches_only_the_state_is_found() {
    for mistake in MISTAKES {
        assert_names_causes(|| run(Command::Store(mistake), Source::Count).check());
    }
    assert_names_causes(|| run(Command::List, Source::Count).check());
}

#[test]
fn a_mistake_that_reaches_only_a_query_is_found() {
    for mistake in MISTAKES {
        let cluster = run(Command::Return(Source::Count), mistake);
        cluster.check();
        assert_names_causes(|| cluster.check_queries());
    }
}
