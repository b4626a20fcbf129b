//! Measures elections, requests, connection setup and snapshots on a high-latency network, and fails if any of them
//! does not work at all. The results for three regions are in docs/reference/benchmarks.md.

use std::time::{Duration, Instant};

use rand::Rng as _;
use zraft::client::{Client, Kv, LightSession};
use zraft::transport::Credentials;
use zraft_test_support::chaos::rules::Effect;

use crate::Options;
use crate::admin::{MAX_WAIT, until_some};
use crate::run::Stage;

const CLUSTER: &str = "kv";
/// The number of samples per kind of request.
const REQUESTS: usize = 9;
/// The number of times the leader is killed.
const ELECTIONS: usize = 5;
/// The minimum election timeout, in round trips, that docs/reference/settings.md recommends.
const ROUND_TRIPS: u32 = 3;

/// Each pair of regions, and its round-trip time in milliseconds. The first region has the leader and the client.
const REGIONS: [(usize, usize, u64); 3] = [(0, 1, 70), (0, 2, 140), (1, 2, 200)];
/// The number of values of 1 MB in the snapshot.
const SNAPSHOT_MB: usize = 24;
/// The number of small writes and reads between regions.
const REGION_REQUESTS: usize = 51;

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

/// Prints the times of requests and the rate of a snapshot between three regions, without and with packet loss.
pub async fn measure_regions(options: &Options, seed: u64) -> Result<(), String> {
    let stage = Stage::prepare(options, seed)?;
    let Stage { nodes, network, admin, .. } = &stage;
    nodes.set("election_timeout_ms = 600\n")?;
    let mut paths = Vec::new();
    for (one, other, round_trip_ms) in REGIONS {
        let both_ways = vec![(one, other), (other, one)];
        paths.extend_from_slice(&both_ways);
        let delay = Effect::Delay { by: Duration::from_millis(round_trip_ms / 2), jitter: Duration::ZERO };
        network.rules().begin(delay, both_ways);
    }
    for node in 0..3 {
        nodes.start(node)?;
        admin.until_answers(node).await?;
    }

    for percent in [0, 1] {
        println!("{percent}% loss");
        let loss = network.rules().begin(Effect::Lose { percent }, paths.clone());
        measure_requests(&stage, &format!("requests-{percent}")).await?;
        measure_snapshot(&stage, &format!("snapshot-{percent}")).await?;
        network.rules().stop(&loss);
    }
    Ok(())
}

async fn measure_requests(stage: &Stage, cluster: &str) -> Result<(), String> {
    let kv = create_in_first_region(stage, cluster, &[]).await?;
    add_peers(stage, cluster, &[0, 1, 2]).await?;
    let (_, first_term) = stage.admin.until_leader(cluster).await?;

    let (mut writes, mut reads, mut large_writes) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..REGION_REQUESTS {
        writes.push(timed(kv.put("key", "value")).await?);
        reads.push(timed(kv.get("key")).await?);
    }
    for _ in 0..REQUESTS {
        large_writes.push(timed(kv.put("key", random_megabyte())).await?);
    }
    for (what, took) in [("a write", writes), ("a read", reads), ("a write of 1 MB", large_writes)] {
        println!("  {what}: {}", summary(took));
    }

    let (_, last_term) = stage.admin.until_leader(cluster).await?;
    println!("  elections: {}", last_term - first_term);
    delete(stage, cluster)
}

/// Adds a peer in the farthest region, and prints the rate that the sender of its snapshot has logged.
async fn measure_snapshot(stage: &Stage, cluster: &str) -> Result<(), String> {
    const LOG_COUNT: usize = 2 * SNAPSHOT_MB;
    let flags = ["--max-log-count", &LOG_COUNT.to_string(), "--kept-log-count", "1"];
    let kv = create_in_first_region(stage, cluster, &flags).await?;
    for number in 0..LOG_COUNT {
        let value = if number < SNAPSHOT_MB { random_megabyte() } else { Vec::new() };
        kv.put(number.to_string(), value).await.map_err(|error| error.to_string())?;
    }
    let compacted = async || stage.admin.peer(cluster, 0).await.filter(|peer| peer.first.0 > SNAPSHOT_MB as u64);
    until_some("the log is compacted", compacted).await?;

    let earlier_bytes = stage.nodes.log(0)?.len();
    add_peers(stage, cluster, &[0, 2]).await?;
    let logged = async || {
        let log = stage.nodes.log(0).ok()?;
        let (_, rest) = log[earlier_bytes..].split_once("a snapshot was sent")?;
        rest.lines().next().map(str::to_owned)
    };
    println!("  a snapshot:{}", until_some("the transfer is logged", logged).await?);
    delete(stage, cluster)
}

async fn create_in_first_region(stage: &Stage, cluster: &str, flags: &[&str]) -> Result<Kv, String> {
    let peer = stage.admin.peer_on(cluster, 0);
    // New nodes refuse this until they have heard from each other, which takes several round trips.
    let create = async || stage.nodes.zraft(&[&["create", "--backend", "kv", &peer.to_string()], flags].concat()).ok();
    until_some("the cluster is created", create).await?;
    (1..3).for_each(|node| stage.nodes.provide_compiled(node));
    Ok(Kv::new(LightSession::new(stage.admin.client().clone(), vec![peer])))
}

/// Grows a cluster from the first region to these.
async fn add_peers(stage: &Stage, cluster: &str, regions: &[usize]) -> Result<(), String> {
    let peers: Vec<_> = regions.iter().map(|node| stage.admin.peer_on(cluster, *node)).collect();
    let changed = stage.admin.client().set_new_conf(&peers[0], &peers, &peers[..1], MAX_WAIT).await;
    changed.map_err(|error| error.to_string())
}

/// With several clusters, the fleet would move leaders out of the first region.
fn delete(stage: &Stage, cluster: &str) -> Result<(), String> {
    stage.nodes.zraft(&["delete", &stage.admin.peer_on(cluster, 0).to_string(), "--yes"]).map(drop)
}

/// A value that cannot be compressed.
fn random_megabyte() -> Vec<u8> {
    let mut value = vec![0; 1_000_000];
    rand::rng().fill_bytes(&mut value);
    value
}

async fn timed<T, E: ToString>(call: impl Future<Output = Result<T, E>>) -> Result<Duration, String> {
    let start = Instant::now();
    call.await.map_err(|error| error.to_string())?;
    Ok(start.elapsed())
}

fn summary(mut took: Vec<Duration>) -> String {
    took.sort();
    format!("{} ms, worst {} ms", took[took.len() / 2].as_millis(), took[took.len() - 1].as_millis())
}
