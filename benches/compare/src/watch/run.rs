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
use zraft_test_support::waiting::runtime;

use super::consumer::{Consumer, Tally, value};
use crate::KEYS;
use crate::comparison::System;
use crate::processes::MAX_WAIT;
use crate::ticker::KEY_BYTES;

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

    /// Connects to the leader.
    async fn writer(&self) -> Result<Self::Writer, String>;

    /// Subscribes consumers to all later writes, through connection number `connection`.
    async fn subscribe(
        &self,
        connection: usize,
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
    /// The number of connections that the consumers share.
    pub connections: usize,
    /// Each has one write pending.
    pub writers: usize,
    /// Writes per second of all writers together. `None` for as many as the consumers keep up with.
    pub rate: Option<u32>,
    /// How long writes are started.
    pub duration: Duration,
}

pub struct Outcome {
    /// Of all consumers together.
    pub deliveries_per_second: f64,
    pub writes_per_second: f64,
    /// From the start of a write to its delivery.
    pub p50_ms: f64,
    pub p99_ms: f64,
}

/// Runs a load. Panics if a write fails, or unless every consumer gets every event once and in order.
pub fn measure(system: &impl Watched, load: &Load) -> Outcome {
    run(system, load).unwrap_or_else(|error| panic!("{}: {error}", system.name()))
}

fn run(system: &impl Watched, load: &Load) -> Result<Outcome, String> {
    let epoch = Instant::now();
    let consumers: Vec<_> = (0..load.consumers as u64).map(|number| Arc::new(Consumer::new(number, epoch))).collect();
    let (consuming, mut subscriptions) = (runtime(), Subscriptions::new());
    for connection in 0..load.connections.min(load.consumers) {
        let own = consumers.iter().skip(connection).step_by(load.connections).cloned().collect();
        consuming.block_on(system.subscribe(connection, own, &mut subscriptions))?;
    }

    let (written, elapsed) = std::thread::scope(|scope| {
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
    let mut latencies: Vec<_> = consumers.iter().flat_map(|consumer| consumer.take_latencies()).collect();
    latencies.sort_unstable();
    let percentile_ms =
        |percent: usize| latencies.get(latencies.len() * percent / 100).map_or(f64::NAN, |it| it.as_secs_f64() * 1e3);
    let writes_per_second = written.count as f64 / elapsed.as_secs_f64();
    Ok(Outcome {
        deliveries_per_second: writes_per_second * load.consumers as f64,
        writes_per_second,
        p50_ms: percentile_ms(50),
        p99_ms: percentile_ms(99),
    })
}

/// Writes, and waits for the consumers. Returns the writes, and the time until the last delivery.
async fn write(
    system: &impl Watched,
    load: &Load,
    consumers: &[Arc<Consumer>],
    epoch: Instant,
) -> Result<(Tally, Duration), String> {
    let writers = Rc::new(Writers {
        connection: system.writer().await?,
        load: *load,
        epoch,
        began: Instant::now(),
        lead: Semaphore::new(MAX_LEAD),
        started: Cell::new(0),
        written: Cell::default(),
    });
    let mut running = JoinSet::new();
    for _ in 0..load.writers {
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
    Ok((writers.written.get(), writers.began.elapsed()))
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
