//! Runs the clients on dedicated threads and collects their measurements.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rand::{Rng as _, RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

use super::{LoadClient, Measurement, Plan, Service};
use crate::transport::Endpoint;

/// How often progress is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How late a timer may fire. Within this limit the latency of a request counts from when it was sent, not from when it
/// was due: the delay is the generator's and not the service's.
const TIMER_SLACK: Duration = Duration::from_millis(2);

/// How long a client of a closed loop pauses after a failure, so that it does not flood a service that is down.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(10);

/// Why a load could not be run.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The plan is invalid.
    #[error("invalid load: {0}")]
    Plan(&'static str),
    /// The clients could not be created.
    #[error("the clients could not start: {0}")]
    Connect(String),
    /// The system refused a thread or a runtime.
    #[error("the system refused a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// A part of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The warm-up, which does not count.
    WarmUp,
    /// The measurement.
    Measurement,
}

/// Runs a load. Calls `report` every second with the measurement of that second.
///
/// # Errors
/// [`LoadError`]. Failed requests are not an error here: they are counted.
pub fn run<S: Service>(
    service: &S,
    plan: &Plan,
    mut report: impl FnMut(Phase, &Measurement),
) -> Result<Measurement, LoadError> {
    check(plan)?;
    std::thread::scope(|scope| {
        let (ready, readiness) = channel();
        let mut threads = Vec::with_capacity(plan.threads);
        for thread in 0..plan.threads {
            let (start, start_time) = oneshot::channel();
            let (stop, stopped) = oneshot::channel::<()>();
            let stats = ThreadStats::default();
            let client_thread = ClientThread { service, plan, thread, stats: stats.clone() };
            let ready = ready.clone();
            let builder = std::thread::Builder::new().name(format!("load-{thread}"));
            builder.spawn_scoped(scope, move || client_thread.run(&ready, start_time, stopped))?;
            threads.push((stats, start, stop));
        }
        drop(ready);
        wait_for_all(&readiness, plan.threads)?;
        let started = Instant::now();
        // A thread ends when its `stop` is dropped.
        let (mut stats, mut stops) = (Vec::new(), Vec::new());
        for (thread_stats, start, stop) in threads {
            // The thread has reported that it is ready, so it is waiting for this message.
            let _ = start.send(started);
            stats.push(thread_stats);
            stops.push(stop);
        }
        let measure_from = started + plan.warm_up;
        measure(measure_from, &stats, |measured| report(Phase::WarmUp, measured));
        Ok(measure(measure_from + plan.duration, &stats, |measured| report(Phase::Measurement, measured)))
    })
}

fn check(plan: &Plan) -> Result<(), LoadError> {
    let requirements = [
        (plan.clients == 0, "the number of clients must be at least 1"),
        (
            plan.threads == 0 || plan.threads > plan.clients,
            "the number of threads must be from 1 to the number of clients",
        ),
        (plan.duration.is_zero(), "the duration must be longer than 0"),
        (plan.keys == 0, "the number of keys must be at least 1"),
        (plan.reads_percent > 100, "the percentage of reads must be at most 100"),
        (plan.rate.is_some_and(|rate| !rate.is_finite() || rate <= 0.0), "the rate must be a positive number"),
    ];
    let violated = requirements.into_iter().find(|(is_violated, _)| *is_violated);
    violated.map_or(Ok(()), |(_, reason)| Err(LoadError::Plan(reason)))
}

fn wait_for_all(readiness: &Receiver<Result<(), LoadError>>, threads: usize) -> Result<(), LoadError> {
    (0..threads).try_for_each(|_| {
        let ready = readiness.recv();
        ready.unwrap_or_else(|_| Err(LoadError::Connect("a thread of the load generator has panicked".to_owned())))
    })
}

/// Collects the statistics of all threads until a point in time.
fn measure(until: Instant, stats: &[ThreadStats], mut report: impl FnMut(&Measurement)) -> Measurement {
    let (mut total, mut last) = (Measurement::default(), Instant::now());
    while last < until {
        let next = until.min(last + REPORT_INTERVAL);
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
        let now = Instant::now();
        let mut interval = Measurement { elapsed: now - last, ..Measurement::default() };
        stats.iter().for_each(|stats| interval.add(&stats.take()));
        total.add(&interval);
        report(&interval);
        last = now;
    }
    total
}

/// The statistics of one thread's clients since they were last collected.
#[derive(Clone, Default)]
struct ThreadStats(Arc<Mutex<Measurement>>);

impl ThreadStats {
    fn note(&self, is_read: bool, result: Result<Duration, String>) {
        let mut stats = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match result {
            Ok(latency) if is_read => stats.reads.record(latency),
            Ok(latency) => stats.writes.record(latency),
            Err(reason) => stats.fail(&reason, 1),
        }
    }

    fn take(&self) -> Measurement {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// A thread with its clients.
struct ClientThread<'a, S> {
    service: &'a S,
    plan: &'a Plan,
    thread: usize,
    stats: ThreadStats,
}

impl<S: Service> ClientThread<'_, S> {
    /// Creates the clients, reports on `ready`, and runs the clients from the start time until `stopped` is closed.
    fn run(
        self,
        ready: &Sender<Result<(), LoadError>>,
        start_time: oneshot::Receiver<Instant>,
        stopped: oneshot::Receiver<()>,
    ) {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            // Sending fails if another thread has already reported an error.
            Err(error) => return drop(ready.send(Err(error.into()))),
        };
        let numbers: Vec<_> = (self.thread..self.plan.clients).step_by(self.plan.threads).collect();
        let local = LocalSet::new();
        local.block_on(&runtime, async {
            let connected = self.service.connect(self.thread, numbers.len()).await;
            let clients = match connected {
                Ok(clients) => clients,
                Err(reason) => return drop(ready.send(Err(LoadError::Connect(reason)))),
            };
            drop(ready.send(Ok(())));
            let Ok(start) = start_time.await else { return };
            for (number, client) in numbers.into_iter().zip(clients) {
                let (plan, stats) = (self.plan.clone(), self.stats.clone());
                tokio::task::spawn_local(run_client(client, plan, number, start, stats));
            }
            // This always returns an error, because dropping the sender is the signal to stop.
            let _ = stopped.await;
        });

        drop(local);
        runtime.block_on(Endpoint::close_all_clients());
    }
}

/// Sends one client's requests in an endless loop.
async fn run_client(mut client: impl LoadClient, plan: Plan, number: usize, start: Instant, stats: ThreadStats) {
    let mut random = ChaCha8Rng::seed_from_u64(plan.seed.wrapping_add(number as u64));
    let mut value = vec![0; plan.value_bytes];
    random.fill_bytes(&mut value);
    // The clients' requests are evenly spaced.
    let interval = plan.rate.map(|rate| Duration::from_secs_f64(plan.clients as f64 / rate));
    let mut due = interval.map(|interval| start + interval.mul_f64(number as f64 / plan.clients as f64));
    loop {
        let began = match due {
            Some(due) => wait_until(due).await,
            None => Instant::now(),
        };
        let key = random.random_range(0..plan.keys);
        let is_read = random.random_range(0..100) < plan.reads_percent;
        let result = if is_read {
            client.read(key).await
        } else {
            // Vary the value so that it cannot be compressed.
            let head = plan.value_bytes.min(8);
            random.fill_bytes(&mut value[..head]);
            client.write(key, &value).await
        };
        let has_failed = result.is_err();
        stats.note(is_read, result.map(|()| began.elapsed()));
        if let (Some(due), Some(interval)) = (&mut due, interval) {
            *due += interval;
        } else if has_failed {
            tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
        }
    }
}

/// Waits until a request is due. Returns the time from which its latency counts.
async fn wait_until(due: Instant) -> Instant {
    if due <= Instant::now() {
        return due;
    }
    tokio::time::sleep_until(due.into()).await;
    let now = Instant::now();
    if now - due <= TIMER_SLACK { now } else { due }
}
