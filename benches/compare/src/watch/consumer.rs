//! Checks and counts what a consumer receives.
//!
//! A *position* is the index of a write in zraft, and its revision in etcd. A consumer has received each write once and in
//! order if its positions increase, and if its [`Tally`] equals that of the acknowledged writes.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::VALUE_BYTES;

/// A set of writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub count: u64,
    digest: u64,
}

impl Tally {
    /// Adds a write. The order of additions does not matter.
    pub fn add(&mut self, position: u64, sent_ns: u64) {
        self.count += 1;
        self.digest = self.digest.wrapping_add(position.wrapping_mul(sent_ns | 1));
    }
}

/// Returns the value of a write, which begins with the time at which it is sent.
pub fn value(sent_ns: u64) -> [u8; VALUE_BYTES] {
    std::array::from_fn(|at| sent_ns.to_le_bytes()[at % size_of::<u64>()])
}

pub struct Consumer {
    /// Staggers the samples, so that every event is timed by some consumers.
    number: u64,
    /// It times one of this many events.
    sample_every: u64,
    /// The time from which `sent_ns` counts.
    epoch: Instant,
    received: Mutex<Received>,
}

#[derive(Default)]
struct Received {
    tally: Tally,
    last_position: u64,
    latencies: Vec<Duration>,
}

impl Consumer {
    pub fn new(number: u64, sample_every: u64, epoch: Instant) -> Self {
        Self { number, sample_every, epoch, received: Mutex::default() }
    }

    /// Takes the position and the value of an event.
    pub fn receive(&self, position: u64, value: &[u8]) -> Result<(), String> {
        if value.len() != VALUE_BYTES {
            return Err(format!("the event at {position} has a wrong size"));
        }
        let sent_ns = u64::from_le_bytes(*value.first_chunk().expect("a value is longer than a time"));
        let mut received = self.received.lock().expect("no thread has panicked");
        if position <= received.last_position {
            return Err(format!("the event at {position} came after that at {}", received.last_position));
        }

        received.last_position = position;
        received.tally.add(position, sent_ns);
        if (received.tally.count + self.number).is_multiple_of(self.sample_every) {
            received.latencies.push(self.epoch.elapsed().saturating_sub(Duration::from_nanos(sent_ns)));
        }
        Ok(())
    }

    pub fn tally(&self) -> Tally {
        self.received.lock().expect("no thread has panicked").tally
    }

    /// Takes the sampled times from the start of a write to its delivery.
    pub fn take_latencies(&self) -> Vec<Duration> {
        std::mem::take(&mut self.received.lock().expect("no thread has panicked").latencies)
    }
}
