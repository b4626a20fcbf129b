//! Backends that read an earlier format by overriding `accept`, with `#[serde(from)]`, keep working.
#![cfg(feature = "self-describing")]

use serde::{Deserialize, Serialize};
use zraft_backend::testing::{Cluster, Fixture};
use zraft_backend::{Apply, Backend, Bincode, Origin, Query, Snapshot};

#[derive(Serialize, Deserialize)]
struct FirstCounter(i64);

#[derive(Serialize, Deserialize)]
#[serde(from = "Stored")]
struct Counter {
    sum: i64,
    commands: u64,
}

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
enum Stored {
    Second { sum: i64, commands: u64 }, // what this build writes
    First(i64),
}

impl From<Stored> for Counter {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::Second { sum, commands } => Self { sum, commands },
            Stored::First(sum) => Self { sum, commands: 0 },
        }
    }
}

impl Backend for Counter {
    const VERSION: &str = "counter 2";
    type Codec = Bincode;
    type Command = i64;
    type Query = ();
    type Reply = i64;

    fn accept(origin: &Origin) -> Result<(), String> {
        match origin.version.as_str() {
            "counter 1" | Self::VERSION => Ok(()),
            other => Err(format!("this build cannot read '{other}'")),
        }
    }

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self { sum: 0, commands: 0 })
    }

    fn apply(&mut self, by: i64, _at: &mut Apply) -> Result<i64, String> {
        self.sum += by;
        self.commands += 1;
        Ok(self.sum)
    }

    fn query(&self, (): (), _at: &mut Query) -> Result<i64, String> {
        Ok(self.sum)
    }
}

/// Restores a counter from a snapshot of `state`, with the calls that a node makes.
fn restore<S: Snapshot>(state: &S, version: &str) -> Result<Counter, String> {
    let origin = Origin { version: version.to_owned(), ..Origin::default() };
    Counter::accept(&origin)?;

    let mut reader = S::Reader::default();
    let mut writer = Counter::begin(&origin)?;
    while let Some(chunk) = state.next_chunk(&mut reader, 16) {
        Counter::take_chunk(&mut writer, chunk)?;
    }
    Counter::finish(writer)
}

#[test]
fn the_new_build_restores_the_old_snapshot_and_then_its_own() {
    let mut upgraded = restore(&FirstCounter(-40), "counter 1").unwrap();
    assert_eq!(upgraded.apply(-2, &mut Apply::at(1, 0)), Ok(-42));

    let restored = restore(&upgraded, Counter::VERSION).unwrap();
    assert_eq!((restored.sum, restored.commands), (-42, 1));
}

#[test]
fn a_field_that_no_variant_has_is_not_dropped() {
    #[derive(Default, Serialize, Deserialize)]
    struct Wider {
        sum: i64,
        commands: u64,
        limit: i64,
    }
    assert!(restore(&Wider::default(), Counter::VERSION).is_err());
}

#[test]
fn an_upgrade_reads_the_versions_that_accept_allows() {
    let upgrade = |version| Cluster::<Counter>::upgrade_from(Fixture::new(version, &FirstCounter(7)));
    assert_eq!(upgrade("counter 1").unwrap().write(&1), Ok(8));
    assert_eq!(upgrade("counter 0").err().unwrap(), "this build cannot read 'counter 0'");
}
