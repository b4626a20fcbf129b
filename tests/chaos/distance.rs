//! Measures elections, requests and connection setup on a high-latency network, and fails if any of them does not work
//! at all. The results are in docs/benchmarks.md.

use std::time::{Duration, Instant};

use zraft::client::{Client, Kv, LightSession};
use zraft::transport::Credentials;
use zraft_test_support::chaos::rules::Effect;

use crate::Options;
use crate::admin::until_some;
use crate::run::Stage;

const CLUSTER: &str = "kv";
/// The number of samples per kind of request.
const REQUESTS: usize = 9;
/// The number of times the leader is killed.
const ELECTIONS: usize = 5;
/// The minimum election timeout, in round trips, that docs/reference/settings.md recommends.
const ROUND_TRIPS: u32 = 3;

/// Delays every packet by `one_way` and prints the measured times.
pub async fn measure(options: &Options, one_way: Duration, seed: u64) -> Result<(), String> {
    let stage = Stage::prepare(options, seed)?;
    let Stage { nodes, network, admin, .. } = &stage;
    let election_timeout = (ROUND_TRIPS * 2 * one_way).max(Duration::from_millis(500));
    nodes.set(&format!("election_timeout_ms = {}\n", election_timeout.as_millis()))?;
    let everywhere = network.rules().everywhere();
    network.rules().begin(Effect::Delay { by: one_way, jitter: Duration::ZERO }, everywhere);
    for node in nodes.all() {
        nodes.start(node)?;
    }
    for node in nodes.all() {
        admin.until_answers(node).await?;
    }
    let peers: Vec<_> = (0..nodes.count()).map(|node| admin.peer_on(CLUSTER, node)).collect();
    let names: Vec<_> = peers.iter().map(ToString::to_string).collect();
    let create = ["create", "--backend", "kv"].into_iter().chain(names.iter().map(String::as_str));
    nodes.zraft(&create.collect::<Vec<_>>())?;
    admin.until_leader(CLUSTER).await?;
    println!("each way {one_way:?}, election timeout {election_timeout:?}");

    let new_client = || {
        let credentials = Credentials::load(&nodes.client()).map_err(|error| error.to_string())?;
        let client = Client::new(credentials).map_err(|error| error.to_string())?;
        Ok::<_, String>(Kv::new(LightSession::new(client, peers.clone())))
    };
    let kv = new_client()?;
    kv.put("key", "value").await.map_err(|error| error.to_string())?;
    let (mut writes, mut reads, mut first_answers) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..REQUESTS {
        writes.push(timed(kv.put("key", "value")).await?);
        reads.push(timed(kv.get("key")).await?);
        first_answers.push(timed(new_client()?.get("key")).await?);
    }
    let mut elections = Vec::new();
    for _ in 0..ELECTIONS {
        let (leader, _) = admin.until_leader(CLUSTER).await?;
        nodes.kill(leader)?;
        let start = Instant::now();
        until_some("the others take writes", async || kv.put("key", "value").await.ok()).await?;
        elections.push(start.elapsed());
        nodes.start(leader)?;
        admin.until_equal(CLUSTER).await?;
    }
    for (what, took) in [
        ("a write", writes),
        ("a read", reads),
        ("the first answer to a new client", first_answers),
        ("no writes after the leader was killed", elections),
    ] {
        println!("{what}: {}", summary(took));
    }
    Ok(())
}

async fn timed<T, E: ToString>(call: impl Future<Output = Result<T, E>>) -> Result<Duration, String> {
    let start = Instant::now();
    call.await.map_err(|error| error.to_string())?;
    Ok(start.elapsed())
}

fn summary(mut took: Vec<Duration>) -> String {
    took.sort();
    format!("{:.1} s, worst {:.1} s", took[took.len() / 2].as_secs_f32(), took[took.len() - 1].as_secs_f32())
}
