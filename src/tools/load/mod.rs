//! A load generator that sends requests to a service from many clients and measures their latencies.
//!
//! - *Closed loop*: each client sends its next request when the last one is answered. This measures the highest
//!   throughput.
//! - *Open loop*: requests are due at a constant rate, whether or not earlier ones are answered. If a request becomes
//!   due while its client still waits, its latency counts from when it was due. So the result includes the requests
//!   that a stalled service would otherwise not have received (no coordinated omission).
//!
//! A service implements [`Service`] and [`LoadClient`]. `zraft bench` does so for zraft, and `benches/compare` for
//! other systems.

mod measurement;
mod run;

use std::time::Duration;

pub use measurement::{Latencies, Measurement};
pub use run::{LoadError, Phase, run};

#[doc(hidden)]
#[deprecated(note = "renamed to `Measurement`")]
pub type Measured = Measurement;
#[doc(hidden)]
pub use self::LoadClient as Driven;

/// The load, and how long to apply it.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of clients. Each sends one request at a time.
    pub clients: usize,
    /// The number of threads that the clients share.
    pub threads: usize,
    /// How long to measure.
    pub duration: Duration,
    /// How long the clients run before the measurement.
    pub warm_up: Duration,
    /// Open loop: requests per second of all clients together. `None` for a closed loop.
    pub rate: Option<f64>,
    /// The percentage of requests that are reads. The others are writes.
    pub reads_percent: u8,
    /// The number of keys. Each request uses a random one.
    pub keys: u64,
    /// The length of a value, in bytes.
    pub value_bytes: usize,
    /// The seed for the choice of keys.
    pub seed: u64,
}

/// A client of the service.
pub trait LoadClient {
    /// Writes a value. Errors are counted by their message.
    fn write(&mut self, key: u64, value: &[u8]) -> impl Future<Output = Result<(), String>>;

    /// Reads a value.
    fn read(&mut self, key: u64) -> impl Future<Output = Result<(), String>>;
}

/// A service to measure.
pub trait Service: Sync {
    /// A client of the service.
    type Client: LoadClient + 'static;

    /// Creates `count` clients for a thread, on that thread's runtime.
    fn connect(&self, thread: usize, count: usize) -> impl Future<Output = Result<Vec<Self::Client>, String>>;
}

/// Returns the name of a key. Names sort like their numbers, up to a trillion keys. This avoids `format!`, which would
/// account for a tenth of a client's work per request.
#[must_use]
pub fn key_name(mut key: u64) -> String {
    let mut name = *b"key-000000000000";
    for digit in name[4..].iter_mut().rev() {
        *digit += (key % 10) as u8;
        key /= 10;
    }
    String::from_utf8(name.to_vec()).expect("letters and digits")
}

#[cfg(test)]
mod tests;
