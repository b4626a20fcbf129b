//! `zraft demo`: a guided tour on three nodes in one process.

mod counting;
mod sessions;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use serde_json::json;
use tokio::task::JoinSet;

use crate::bundled;
use crate::cli::common::logging::log;
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::runtime;
use crate::cli::common::signals::Signals;
use crate::cli::compile;
use crate::client::{Client, Kv, KvError, LightSession, NewCluster, SessionError, SessionOptions};
use crate::protocol::PeerStatus;
use crate::server::node::LogFormat;
use crate::settings::Settings;
use crate::sys::files::disk_size;
use crate::tools::local::{LocalCluster, LocalConfig, bind_any};
use crate::types::{Index, PeerId};
use crate::util::temporary;

const NODES: usize = 3;
const WRITES: usize = 1000;
const WRITERS: usize = 32;
/// Number of writes while a node is down. It exceeds what the other nodes keep in their logs, so the node needs a
/// snapshot.
const MISSED_WRITES: usize = 600;
/// The prefix of each value. The number of the key follows it.
const VALUE: &str = "value";
const MISSED_VALUE: &str = "written while one node was down:";
/// Number of entries between snapshots. It is low so that the tour includes snapshots.
const SNAPSHOT_AFTER: u64 = 400;
const KEPT_ENTRIES: u64 = 50;
/// The demo fails if a single step takes longer.
const MAX_WAIT: Duration = Duration::from_secs(15);
/// The pause between two checks of a condition.
const POLL: Duration = Duration::from_millis(5);

/// The free space that the nodes need. Without it they would wait, and the demo hides their logs.
const MIN_FREE_BYTES: u64 = 256 << 20;

#[derive(Debug, Args)]
pub(in crate::cli) struct Demo {
    /// Directory to create for the nodes' files. It must not exist. [default: a temporary directory that is removed at
    /// the end]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

impl Demo {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        log("off", LogFormat::Text);
        match self.data {
            Some(dir) if dir.exists() => Err(Failure::usage(format!("{} exists already", dir.display()))),
            Some(dir) => DemoRun::new(&dir, output)?.run(),
            None => {
                let dir = temporary::private_directory("zraft-demo-")
                    .map_err(|error| Failure::failed(format!("cannot create a temporary directory: {error}")))?;
                DemoRun::new(dir.path(), output)?.run()
            }
        }
    }
}

/// A running tour.
struct DemoRun {
    output: Output,
    local: LocalCluster,
    started: Instant,
}

impl DemoRun {
    fn new(dir: &std::path::Path, output: Output) -> Result<Self, Failure> {
        let disk = std::path::absolute(dir).ok().and_then(|dir| dir.ancestors().find_map(|dir| disk_size(dir).ok()));
        if disk.is_some_and(|disk| disk.size_bytes > 0 && disk.free_bytes < MIN_FREE_BYTES) {
            let problem = format!("the disk of {} has less than {} MiB free", dir.display(), MIN_FREE_BYTES >> 20);
            return Err(Failure::failed(problem).with_advice("free some space, or choose another disk with --data"));
        }

        let started = Instant::now();
        let sockets = (0..NODES).map(|_| bind_any()).collect::<Result<_, _>>()?;
        let local = LocalCluster::start(dir, sockets, LocalConfig::new(compile::compiler()?))?;
        Ok(Self { output, local, started })
    }

    fn run(mut self) -> Result<(), Failure> {
        let runtime = runtime()?;
        let summary = runtime.block_on(async {
            // A signal that ended the process would leave the temporary directory behind.
            let mut signals = Signals::listen_with_hangup()?;
            tokio::select! {
                biased;
                () = signals.received() => Err(Failure::failed("the demo was interrupted")),
                summary = self.show() => summary,
            }
        });
        runtime.block_on(self.local.stop())?;
        let seconds = self.started.elapsed().as_secs_f64();
        let summary = summary?;
        self.output.result(
            format_args!("\nDone in {seconds:.1} s: no acknowledged write was lost, and all replicas are equal."),
            &json!({
                "seconds": seconds,
                "writes": WRITES,
                "writes_per_second": summary.writes_per_second,
                "failover_ms": summary.failover.as_millis(),
                "catch_up_ms": summary.catch_up.as_millis(),
                "counted": summary.counted,
                "chain": summary.chain,
            }),
        );
        Ok(())
    }

    async fn show(&mut self) -> Result<Summary, Failure> {
        let client = self.local.admin()?;
        self.step("Three nodes are running, each with its own certificate and files:");
        for (number, node) in self.local.addresses().iter().enumerate() {
            self.output.say(format_args!("     {node}  {}", self.local.node_dir(number).display()));
        }
        self.create(&client).await?;
        let kv = self.kv(&client);
        let writes_per_second = self.write(&client).await?;
        self.read_from_each(&client).await?;
        let (stopped, failover) = self.stop_the_leader(&kv).await?;
        let catch_up = self.restart(&client, stopped).await?;
        self.read_everything(&kv).await?;
        self.use_a_session(&client, &kv).await?;
        let counted = self.count(&client).await?;
        let chain = self.compare(&client).await?;
        Ok(Summary { writes_per_second, failover, catch_up, counted, chain })
    }

    async fn create(&self, client: &Client) -> Result<(), Failure> {
        let started = Instant::now();
        let settings = Settings { max_log_count: SNAPSHOT_AFTER, kept_log_count: KEPT_ENTRIES, ..Settings::default() };
        let kv = NewCluster { settings, ..NewCluster::new(self.local.peers(), Bytes::from_static(bundled::KV)) };
        let cluster = client.create(kv).await?.cluster;
        self.step(format_args!(
            "The kv component was uploaded and compiled on all three nodes, and cluster {cluster} was created ({}).",
            in_ms(started.elapsed()),
        ));
        Ok(())
    }

    async fn write(&self, client: &Client) -> Result<u64, Failure> {
        let kv = Arc::new(self.kv(client));
        // The first write waits for the first election.
        kv.put("greeting", "hello").await?;
        let elapsed = put_many(&kv, WRITES, VALUE).await?;
        let rate = (WRITES as f64 / elapsed.as_secs_f64()) as u64;
        let elapsed = in_ms(elapsed);
        self.step(format_args!(
            "{WRITERS} writers made {WRITES} writes, each on the disks of a majority: {elapsed}, {rate} per second."
        ));
        Ok(rate)
    }

    async fn read_from_each(&self, client: &Client) -> Result<(), Failure> {
        self.step("Every peer answers linearizable reads:");
        for peer in self.local.peers() {
            let kv = Kv::new(LightSession::new(client.clone(), vec![peer.clone()]));
            let started = Instant::now();
            let entry = kv.get(key(WRITES - 1)).await?;
            let elapsed = in_ms(started.elapsed());
            let value = entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned());
            let expected = format!("value {}", WRITES - 1);
            if value.as_ref() != Some(&expected) {
                return Err(Failure::failed(format!("{peer} answered {value:?} instead of '{expected}'")));
            }
            self.output.say(format_args!("     {peer}  {}  {expected:?}  ({elapsed})", key(WRITES - 1)));
        }
        Ok(())
    }

    /// Stops the leader's node and retries a write until it succeeds. Returns the node's number and the elapsed time.
    async fn stop_the_leader(&mut self, kv: &Kv) -> Result<(usize, Duration), Failure> {
        let number = self.leader(kv).await?;
        let leader = self.local.peers()[number].clone();
        let started = Instant::now();
        self.local.stop_node(number).await?;
        // This put is idempotent, so it is safe to retry.
        while let Err(error) = kv.put("failover", "done").await {
            if !matches!(error, KvError::Session(SessionError::Unknown(_))) {
                return Err(error.into());
            }
        }
        let failover = started.elapsed();
        self.step(format_args!(
            "The leader, {leader}, was stopped. The next write succeeded after {}.",
            in_ms(failover)
        ));
        Ok((number, failover))
    }

    /// The number of the leader's node.
    async fn leader(&self, kv: &Kv) -> Result<usize, Failure> {
        kv.put("failover", "about to begin").await?;
        let leader = kv.session().leader().ok_or_else(|| Failure::failed("a write succeeded without a leader"))?;
        Ok(self.number_of(&leader))
    }

    /// The number of a peer's node.
    fn number_of(&self, peer: &PeerId) -> usize {
        let addresses = self.local.addresses();
        addresses.iter().position(|node| node == peer.node()).expect("the peer is on one of the three nodes")
    }

    /// Writes more keys, restarts the stopped node and waits until it has caught up. Returns the elapsed time.
    async fn restart(&mut self, client: &Client, number: usize) -> Result<Duration, Failure> {
        put_many(&Arc::new(self.kv(client)), MISSED_WRITES, MISSED_VALUE).await?;
        let started = Instant::now();
        self.local.start_node(number)?;
        let peer = self.local.peers()[number].clone();
        let target = self.last_applied(client).await;
        let caught_up = async || {
            let status = status_of(client, &peer).await?;
            (status.applied >= target).then_some(())
        };
        until("the restarted node caught up", caught_up).await?;
        let elapsed = started.elapsed();
        self.step(format_args!(
            "{peer} was restarted. It got {MISSED_WRITES} missed writes, from a snapshot and the log, within {}.",
            in_ms(elapsed)
        ));
        Ok(elapsed)
    }

    /// Checks that every acknowledged write can be read.
    async fn read_everything(&self, kv: &Kv) -> Result<(), Failure> {
        let entries = kv.list("key ", WRITES + 1).await?;
        let expected = (0..WRITES).map(|number| {
            let value = if number < MISSED_WRITES { MISSED_VALUE } else { VALUE };
            (key(number).into_bytes(), format!("{value} {number}").into_bytes())
        });
        if !entries.into_iter().map(|entry| (entry.key, entry.value)).eq(expected) {
            return Err(Failure::failed("an acknowledged write is missing"));
        }
        self.step(format_args!("All {WRITES} keys were read back, each with the value written last."));
        Ok(())
    }

    async fn last_applied(&self, client: &Client) -> Index {
        let mut last = Index::ZERO;
        for peer in self.local.peers() {
            last = last.max(status_of(client, &peer).await.map_or(Index::ZERO, |status| status.applied));
        }
        last
    }

    /// Waits until all three replicas have applied the same entries, and shows that their hash chains are equal.
    async fn compare(&self, client: &Client) -> Result<String, Failure> {
        let all_equal = async || {
            let mut states = Vec::new();
            for peer in self.local.peers() {
                states.push(status_of(client, &peer).await?);
            }
            let first = &states[0];
            let is_equal = states.iter().all(|state| (state.applied, state.chain) == (first.applied, first.chain));
            is_equal.then_some(states)
        };
        let states = until("the three replicas became equal", all_equal).await?;
        self.step("All three replicas have applied the same entries with the same results:");
        for PeerStatus { peer, applied, chain, snapshot, .. } in &states {
            let chain = &chain.to_string()[..16];
            self.output.say(format_args!("     {peer}  entry {applied}  hash chain {chain}…  snapshot at {snapshot}"));
        }
        Ok(states[0].chain.to_string())
    }

    fn kv(&self, client: &Client) -> Kv {
        let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
        Kv::new(LightSession::with_options(client.clone(), self.local.peers(), options))
    }

    fn step(&self, text: impl std::fmt::Display) {
        self.output.say(format_args!("{:>5.1} s  {text}", self.started.elapsed().as_secs_f64()));
    }
}

/// Puts `count` keys from several concurrent writers. Returns the elapsed time.
async fn put_many(kv: &Arc<Kv>, count: usize, value: &'static str) -> Result<Duration, Failure> {
    let started = Instant::now();
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let kv = Arc::clone(kv);
        writers.spawn(async move {
            for number in (writer..count).step_by(WRITERS) {
                kv.put(key(number), format!("{value} {number}")).await?;
            }
            Ok::<_, Failure>(())
        });
    }
    writers.join_all().await.into_iter().collect::<Result<(), _>>()?;
    Ok(started.elapsed())
}

/// The demo's measurements.
struct Summary {
    writes_per_second: u64,
    failover: Duration,
    catch_up: Duration,
    counted: usize,
    chain: String,
}

fn key(number: usize) -> String {
    format!("key {number:04}")
}

fn in_ms(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1e3)
}

async fn status_of(client: &Client, peer: &PeerId) -> Option<PeerStatus> {
    let status = client.status(peer.node()).await.ok()?;
    status.peers.into_iter().find(|status| status.peer == *peer)
}

/// Calls `ask` repeatedly until it returns an answer, for at most [`MAX_WAIT`].
async fn until<T>(what: &str, ask: impl AsyncFn() -> Option<T>) -> Result<T, Failure> {
    let deadline = Instant::now() + MAX_WAIT;
    loop {
        if let Some(answer) = ask().await {
            return Ok(answer);
        }
        if Instant::now() > deadline {
            return Err(Failure::failed(format!("gave up waiting until {what}")));
        }
        tokio::time::sleep(POLL).await;
    }
}
