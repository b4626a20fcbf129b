//! Upgrades in the test cluster: what a migration gets, the files of fixtures, and the mistakes that are found.

use std::collections::HashSet;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use zraft_backend::testing::{Cluster, Fixture};
use zraft_backend::{Apply, Backend, Bincode, Migration, Origin, Query, SerdeReader, SerdeWriter, Snapshot};

/// Makes a list of numbers the backend "list 2". A command appends its index and its time.
macro_rules! backend {
    ($state:ty, $migrations:expr) => {
        impl Backend for $state {
            const VERSION: &str = "list 2";
            const MIGRATIONS: &[(&str, Migration<Self>)] = $migrations;
            type Codec = Bincode;
            type Command = ();
            type Query = ();
            type Reply = Vec<u64>;

            fn init(config: &[u8]) -> Result<Self, String> {
                if config == b"bad" { Err("a bad config".to_owned()) } else { Ok(Self(Vec::new())) }
            }

            fn apply(&mut self, (): (), at: &mut Apply) -> Result<Vec<u64>, String> {
                self.0.extend([at.index(), at.time_ms()]);
                Ok(self.0.clone())
            }

            fn query(&self, (): (), _at: &mut Query) -> Result<Vec<u64>, String> {
                Ok(self.0.clone())
            }
        }
    };
}

#[derive(Serialize, Deserialize)]
struct List(Vec<u64>);

backend!(
    List,
    &[
        // serde cannot buffer 128-bit integers.
        ("wide", |old, _| Ok(Self(vec![old.decode::<u128>()?.count_ones().into()]))),
        ("origin", |_, origin| {
            let bytes = origin.config.iter().chain(origin.migration.iter().flatten());
            Ok(Self(bytes.map(|byte| u64::from(*byte)).collect()))
        }),
        ("set", |old, _| Ok(Self(old.decode::<HashSet<u64>>()?.into_iter().collect()))),
    ]
);

/// A file that no other test uses.
fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{}.fixture", std::process::id()))
}

fn load(name: &str, contents: &[u8]) -> std::io::Result<Fixture> {
    std::fs::write(file(name), contents).unwrap();
    let fixture = Fixture::load(file(name));
    std::fs::remove_file(file(name)).unwrap();
    fixture
}

#[test]
fn each_version_has_its_migration_which_gets_the_config_and_the_argument() {
    let upgrade = |fixture| Cluster::<List>::upgrade_from(fixture)?.query(&());
    assert_eq!(upgrade(Fixture::new("wide", &u128::MAX)), Ok(vec![128]));

    let fixture = Fixture::new("origin", &());
    assert_eq!(upgrade(fixture.clone().with_config(&[1]).with_migration(&[2, 3])), Ok(vec![1, 2, 3]));
    assert_eq!(upgrade(fixture.with_config(b"bad")), Err("a bad config".to_owned()));
}

#[test]
fn a_saved_cluster_continues_its_log_and_its_clock() {
    let mut first = Cluster::<List>::start(&[200; 300]).unwrap();
    first.wait_ms(5000);
    first.write(&()).unwrap();
    first.fixture().save(file("saved")).unwrap();

    let loaded = load("saved", &std::fs::read(file("saved")).unwrap()).unwrap();
    assert_eq!(loaded, first.fixture());
    let mut second = Cluster::<List>::upgrade_from(loaded).unwrap();
    assert_eq!(second.write(&()), first.write(&()));
    second.check();
}

#[test]
fn the_format_of_files_stays_and_its_snapshot_can_be_bincode() {
    let header = b"zraft fixture 1\n\x04wide\x00\x09\x14";
    let mut cluster = Cluster::<List>::upgrade_from(load("old", &[header, &[7][..]].concat()).unwrap()).unwrap();
    assert_eq!(cluster.write(&()), Ok(vec![3, 10, 21]));

    assert!((0..header.len()).all(|length| load("cut", &header[..length]).is_err()));
}

#[test]
fn a_state_with_its_own_snapshots_can_migrate_from_a_serde_type() {
    struct Custom(Vec<u64>);

    impl Snapshot for Custom {
        type Reader = SerdeReader;
        type Writer = SerdeWriter;

        fn next_chunk(&self, reader: &mut SerdeReader, max_bytes: usize) -> Option<Vec<u8>> {
            self.0.next_chunk(reader, max_bytes)
        }

        fn begin(_origin: &Origin) -> Result<SerdeWriter, String> {
            Ok(SerdeWriter::default())
        }

        fn take_chunk(writer: &mut SerdeWriter, chunk: Vec<u8>) -> Result<(), String> {
            writer.push(&chunk);
            Ok(())
        }

        fn finish(writer: SerdeWriter) -> Result<Self, String> {
            writer.finish().map(Self)
        }
    }
    backend!(Custom, &[("one", |old, _| Ok(Self(vec![old.decode()?])))]);

    let mut cluster = Cluster::<Custom>::upgrade_from(Fixture::new("one", &5u64)).unwrap();
    cluster.restart();
    assert_eq!(cluster.query(&()), Ok(vec![5]));
}

#[test]
fn a_migration_may_depend_on_the_order_of_a_hash_table() {
    Cluster::<List>::upgrade_from(Fixture::new("set", &Vec::from_iter(0..100u64))).unwrap().check();
}

#[test]
#[should_panic(expected = "refused its own snapshot")]
fn a_build_that_reads_only_the_old_format_is_found() {
    #[derive(Serialize, Deserialize)]
    #[serde(from = "u64")]
    struct OneWay(Vec<u64>);

    impl From<u64> for OneWay {
        fn from(number: u64) -> Self {
            Self(vec![number])
        }
    }
    backend!(OneWay, &[]);

    let _ = Cluster::<OneWay>::upgrade_from(Fixture::new("list 2", &5u64));
}

#[test]
#[should_panic(expected = "give the new format a new `VERSION`")]
fn a_migration_from_the_own_version_is_found() {
    #[derive(Serialize, Deserialize)]
    struct Forgotten(Vec<u64>);
    backend!(Forgotten, &[("list 2", |old, _| old.decode())]);

    let _ = Cluster::<Forgotten>::start(b"");
}
