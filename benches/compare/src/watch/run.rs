//! One run of writers and consumers, each on a thread of their own.
//!
//! The clock starts when all consumers are subscribed and nothing is written yet. It stops when the slowest has the last
//! write. So every delivery is within the measured time, and a system pays for whatever backlog it builds up.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, oneshot};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{sleep, sleep_until, timeout};
use zraft_test_support::waiting::{runtime, until_some};

use super::consumer::{Consumer, Tally, value};
use crate::comparison::System;
use crate::period::{Cost, Counters};
use crate::processes::MAX_WAIT;
use crate::ticker::KEY_BYTES;
use crate::{KEYS, NODES};

/// Each has at most one write pending.
const WRITERS: usize = 64;

/// At full speed, a consumer times one of this many events, because reading the clock is a large share of its work.
const SAMPLE_EVERY: u64 = 64;

/// How many writes may be ahead of the slowest consumer. Their events fit many times into the 8 MiB that a backend keeps,
/// and they fill etcd's largest batches, which have 1,000 revisions.
const MAX_LEAD: usize = 4096;

/// How often the writers learn where the slowest consumer is.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// The time that clients get to close their connections, so that the nodes do not serve them in the next run.
const CLOSING: Duration = Duration::from_millis(100);

/// The prefix of all keys.
pub const PREFIX: &str = "t/";

/// The tasks that feed consumers. They end only with an error.
pub type Subscriptions = JoinSet<Result<(), String>>;

/// A system whose writes can be followed.
pub trait Watched: System + Sync {
    type Writer: Writer + 'static;

    /// Returns the number of the node that leads.
    async fn leader_number(&self) -> Option<usize>;

    /// Connects to the leader.
    async fn writer(&self) -> Result<Self::Writer, String>;

    /// Subscribes consumers to all later writes, through a new connection to the node with this number.
    async fn subscribe(
        &self,
        node: usize,
        consumers: Vec<Arc<Consumer>>,
        subscriptions: &mut Subscriptions,
    ) -> Result<(), String>;
}

/// A connection that all writers share.
pub trait Writer {
    /// Returns the position of the write.
    async fn put(&self, key: [u8; KEY_BYTES], value: &[u8]) -> Result<u64, String>;
}

#[derive(Clone, Copy)]
pub struct Load {
    pub consumers: usize,
    /// The number of connections that the consumers share. They go to the peers in turn.
    pub connections: usize,
    /// The peer of the first connection: 0 for the leader, and 1 or 2 for a follower.
    pub first_rank: usize,
    /// Writes per second of all writers together. `None` for as many as the consumers keep up with.
    pub rate: Option<u32>,
    /// How long writes are started.
    pub duration: Duration,
}

pub struct Outcome {
    /// Of all consumers together.
    pub deliveries_per_second: f64,
    pub cost: Cost,
    /// From the start of a write to its delivery, for each peer that has consumers.
    pub p50_ms: Vec<f64>,
    /// Of all peers together.
    pub p99_ms: f64,
}

/// Runs a load. Panics if a write fails, or unless every consumer gets every event once and in order.
pub fn measure(system: &impl Watched, load: &Load) -> Outcome {
    run(system, load).unwrap_or_else(|error| panic!("{}: {error}", system.name()))
}

fn run(system: &impl Watched, load: &Load) -> Result<Outcome, String> {
    let epoch = Instant::now();
    let sample_every = if load.rate.is_some() { 1 } else { SAMPLE_EVERY };
    let consumer = |number| Arc::new(Consumer::new(number, sample_every, epoch));
    let consumers: Vec<_> = (0..load.consumers as u64).map(consumer).collect();

    let consuming = runtime();
    let leader = until_some("an election", || consuming.block_on(system.leader_number()));
    let mut subscriptions = Subscriptions::new();
    for connection in 0..load.connections {
        let node = (leader + load.first_rank + connection) % NODES;
        let own = consumers.iter().skip(connection).step_by(load.connections).cloned().collect();
        consuming.block_on(system.subscribe(node, own, &mut subscriptions))?;
    }

    let Delivered { written, elapsed, cost } = std::thread::scope(|scope| {
        let (mut report, reported) = oneshot::channel();
        let consumers = &consumers;
        scope.spawn(move || {
            LocalSet::new().block_on(&runtime(), async {
                tokio::select! {
                    result = write(system, load, consumers, epoch) => drop(report.send(result)),
                    // A consumer has failed.
                    () = report.closed() => {}
                }
                sleep(CLOSING).await;
            });
        });
        consuming.block_on(async {
            let result = tokio::select! {
                result = reported => result.expect("the writers do not panic"),
                Some(Ok(Err(error))) = subscriptions.join_next() => Err(format!("a consumer has failed: {error}")),
            };
            subscriptions.shutdown().await;
            sleep(CLOSING).await;
            result
        })
    })?;

    if let Some(received) = consumers.iter().map(|consumer| consumer.tally()).find(|received| *received != written) {
        return Err(format!("the writes are {written:?}, but a consumer has received {received:?}"));
    }
    let deliveries_per_second = written.count as f64 * load.consumers as f64 / elapsed.as_secs_f64();

    let mut latencies = vec![Vec::new(); load.connections.min(NODES)];
    for (number, consumer) in consumers.iter().enumerate() {
        latencies[number % load.connections % NODES].extend(consumer.take_latencies());
    }
    let p99_ms = percentile_ms(latencies.concat(), 99);
    let p50_ms = latencies.into_iter().map(|of_peer| percentile_ms(of_peer, 50)).collect();
    Ok(Outcome { deliveries_per_second, cost, p50_ms, p99_ms })
}

fn percentile_ms(mut latencies: Vec<Duration>, percent: usize) -> f64 {
    latencies.sort_unstable();
    latencies.get(latencies.len() * percent / 100).map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
}

/// Writes that all consumers have received.
struct Delivered {
    written: Tally,
    /// From the first write to the last delivery.
    elapsed: Duration,
    /// Of a delivery, with its share of the write.
    cost: Cost,
}

/// Writes, and waits for the consumers.
async fn write(
    system: &impl Watched,
    load: &Load,
    consumers: &[Arc<Consumer>],
    epoch: Instant,
) -> Result<Delivered, String> {
    let connection = system.writer().await?;
    let before = Counters::read(system.nodes());
    let writers = Rc::new(Writers {
        connection,
        load: *load,
        epoch,
        began: Instant::now(),
        lead: Semaphore::new(MAX_LEAD),
        started: Cell::new(0),
        written: Cell::default(),
    });
    let mut running = JoinSet::new();
    for _ in 0..WRITERS {
        running.spawn_local(Rc::clone(&writers).write_until_the_end());
    }

    let mut delivered = 0;
    let follow = async {
        while !running.is_empty() || delivered < writers.written.get().count {
            sleep(CHECK_INTERVAL).await;
            let slowest = consumers.iter().map(|consumer| consumer.tally().count).min().expect("there are consumers");
            writers.lead.add_permits((slowest - delivered) as usize);
            delivered = slowest;
            while let Some(ended) = running.try_join_next() {
                ended.expect("a writer does not panic").map_err(|error| format!("a write has failed: {error}"))?;
            }
        }
        Ok::<_, String>(())
    };
    let followed = timeout(load.duration + MAX_WAIT, follow).await;
    followed.map_err(|_| format!("a consumer is stuck at {delivered} of {} events", writers.written.get().count))??;

    let written = writers.written.get();
    let cost = Counters::read(system.nodes()).cost_since(&before, written.count * consumers.len() as u64);
    Ok(Delivered { written, elapsed: writers.began.elapsed(), cost })
}

/// What the writers share.
struct Writers<W> {
    connection: W,
    load: Load,
    epoch: Instant,
    began: Instant,
    /// A write takes a permit, which returns when all consumers have its event.
    lead: Semaphore,
    started: Cell<u32>,
    written: Cell<Tally>,
}

impl<W: Writer> Writers<W> {
    async fn write_until_the_end(self: Rc<Self>) -> Result<(), String> {
        loop {
            let number = self.started.replace(self.started.get() + 1);
            if let Some(rate) = self.load.rate {
                let due = (Duration::from_secs(1) * number / rate).min(self.load.duration);
                sleep_until((self.began + due).into()).await;
            }
            let permit = self.lead.acquire().await.expect("the semaphore is never closed");
            if self.began.elapsed() >= self.load.duration {
                return Ok(());
            }
            permit.forget();

            let key = format!("{PREFIX}{:06}", u64::from(number) % KEYS);
            let key = key.as_bytes().try_into().expect("it has the size of a key");
            let sent_ns = self.epoch.elapsed().as_nanos() as u64;
            let position = self.connection.put(key, &value(sent_ns)).await?;

            let mut written = self.written.get();
            written.add(position, sent_ns);
            self.written.set(written);
        }
    }
}
