//! Sends generated values through commands, replies and a snapshot. Each arrives equal, or is refused before it is applied.

#[path = "../guests/values/src/api.rs"]
mod api;

use std::marker::PhantomData;
use std::ops::Range;

use futures_util::future::join_all;
use zraft::client::{Api, Bincode, Codec, Json};
use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, ErrorKind};

use crate::harness::{MAX_WORK, Nodes, runtime};
use api::{Command, Sample, Value};

/// The seeds of the values that the client sends.
const SENT: Range<u64> = 0..400;
/// The seeds of those that the backend generates. They are fewer, since each refusal is a crash.
const GENERATED: Range<u64> = SENT.end..SENT.end + 60;

struct Values<C>(PhantomData<C>);

impl<C: Codec> Api for Values<C> {
    type Codec = C;
    type Command = Command;
    type Query = u64;
    type Reply = Option<Value>;
}

async fn open<C: Codec>(nodes: &Nodes) -> Cluster<Values<C>> {
    let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
    let zraft = zraft::connect(nodes.address_list(), credentials).await.unwrap();
    zraft.with_timeout(MAX_WORK).cluster("values").await.unwrap()
}

/// `fits` says whether the codec can represent a sample.
fn check_codec<C: Codec>(build: &str, fits: fn(&Sample) -> bool) {
    let expected = |seed| Some(Sample::new(seed)).filter(fits).map(|sample| sample.value);
    for seeds in [SENT, GENERATED] {
        assert!(seeds.clone().any(|seed| expected(seed).is_none()), "no value of {seeds:?} is refused");
    }
    let mut nodes = Nodes::start(1);
    nodes.create("values", &format!("{}/tests/components/{build}.wasm", env!("CARGO_MANIFEST_DIR")), &[]);

    let last_index = runtime().block_on(async {
        let values = open::<C>(&nodes).await;
        let write = async |seed, command, refusal| match values.write_indexed(&command).await {
            Ok(written) => {
                assert_eq!(written.value, expected(seed), "seed {seed}");
                written.index.0
            }
            Err(error) => {
                assert_eq!(expected(seed), None, "seed {seed}: {error}");
                assert_eq!((error.kind(), error.may_be_applied()), (refusal, false), "seed {seed}: {error}");
                0
            }
        };
        let store = |seed| write(seed, Command::Store(seed, Sample::new(seed).value), ErrorKind::InvalidInput);
        let mut indexes = join_all(SENT.map(store)).await;
        for seed in GENERATED {
            indexes.push(write(seed, Command::Generate(seed), ErrorKind::Crashed).await);
        }
        indexes.into_iter().max().unwrap()
    });

    // An erasure replaces the log with a snapshot, so the restart cannot replay the commands.
    let peer = &nodes.peers("values")[0];
    nodes.run_ok(&["erase", "--yes", &peer.to_string()]);
    assert!(nodes.status_of(peer)["snapshot"].as_u64().unwrap() >= last_index);
    nodes.kill(0);
    nodes.start_node(0);

    runtime().block_on(async {
        let values = open::<C>(&nodes).await;
        for seed in SENT.chain(GENERATED) {
            assert_eq!(values.read(&seed).await.unwrap(), expected(seed), "seed {seed}");
        }
    });
}

#[test]
fn json_delivers_each_value_or_refuses_it() {
    check_codec::<Json>("values", |sample| sample.fits_json);
}

#[test]
fn bincode_delivers_each_value_or_refuses_it() {
    check_codec::<Bincode>("values-bincode", |sample| sample.fits_bincode);
}
