//! Compares the writes of a `zraft::Cluster` with those of a plain `Session`.
//!
//! One handle of each lasts for the whole run, so that anything that accumulates in it, or in the cluster, shows. That
//! rules out the load generator, which has a new runtime for each period.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use zraft::client::{Client, KvCommand, Session};
use zraft::load::key_name;
use zraft::{Cluster, KvApi};
use zraft_test_support::judge::judge;
use zraft_test_support::waiting::runtime;

use crate::processes::{MAX_WAIT, RunDir};
use crate::table::with_commas;
use crate::zraft_nodes::{KV, Zraft, patient};
use crate::{Arguments, KEYS, VALUE_BYTES};

/// As many as a session has writes in flight.
const CALLERS: u64 = 256;
const PERIOD: Duration = Duration::from_secs(3);
/// Three minutes for each writer.
const PAIRS: usize = 60;
const QUICK_PAIRS: usize = 2;

/// A `Cluster` also sets each call's deadline and decodes its reply, which takes about 5 % of the rate. The other 5 % are
/// for noise.
const MIN_RATIO: f64 = 0.9;

#[derive(Clone)]
enum Writer {
    Session(Arc<Session>),
    Cluster(Cluster<KvApi>),
}

pub fn measure(arguments: &Arguments, binary: &Path) {
    let run_dir = RunDir::new();
    let zraft = Zraft::start_nodes(&run_dir, binary, |_, _| String::new());
    zraft.create(KV, "kv");

    let pairs = if arguments.quick { QUICK_PAIRS } else { PAIRS };
    let [session, cluster] = runtime().block_on(mean_rates(&zraft, pairs));
    println!("writes per second: {} in a Session, {} through a Cluster", with_commas(session), with_commas(cluster));
    let ratio = cluster / session;
    judge(&format!("a Cluster has at least {MIN_RATIO} times the rate of a Session"), ratio, "", ratio >= MIN_RATIO);
}

async fn mean_rates(zraft: &Zraft, pairs: usize) -> [f64; 2] {
    let writers = connect(zraft).await.expect("the cluster is available");
    // The warm-up.
    for writer in &writers {
        writer.rate().await;
    }

    // Each writer comes first in every other pair, since it can leave work that slows the next one.
    let mut means = [0.0; 2];
    for pair in 0..pairs {
        for which in [pair % 2, 1 - pair % 2] {
            means[which] += writers[which].rate().await / pairs as f64;
        }
    }
    means
}

async fn connect(nodes: &Zraft) -> zraft::Result<[Writer; 2]> {
    let cluster = nodes.front().await?.with_timeout(MAX_WAIT).cluster(KV).await?;

    let client = Client::new(nodes.credentials.clone())?;
    let (session, _) = Session::connect_with(client, nodes.peers(KV), MAX_WAIT, patient()).await?;
    Ok([Writer::Session(session.into()), Writer::Cluster(cluster)])
}

impl Writer {
    /// Returns the writes per second of one period.
    async fn rate(&self) -> f64 {
        let started = Instant::now();
        let callers: JoinSet<_> =
            (0..CALLERS).map(|caller| self.clone().write_until(started + PERIOD, caller)).collect();
        let writes: u64 = callers.join_all().await.into_iter().sum();
        writes as f64 / started.elapsed().as_secs_f64()
    }

    /// Returns the number of writes.
    async fn write_until(self, end: Instant, caller: u64) -> u64 {
        let mut writes = 0;
        while Instant::now() < end {
            let key = key_name((writes * CALLERS + caller) % KEYS).into_bytes();
            self.write(&KvCommand::Put { key, value: vec![0; VALUE_BYTES] }).await.expect("no write fails");
            writes += 1;
        }
        writes
    }

    async fn write(&self, command: &KvCommand) -> zraft::Result<()> {
        match self {
            Self::Session(session) => Ok(session.write(zraft::codec::encode(command)).await.map(drop)?),
            Self::Cluster(cluster) => cluster.write(command).await.map(drop),
        }
    }
}
