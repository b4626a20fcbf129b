//! Measures the cost of scraping `/metrics` on a node with many clusters.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use zraft_test_support::judge::{judge, median};

use crate::harness::MAX_WAIT;

const SCRAPES: usize = 15;
/// The pause between scrapes. Prometheus scrapes at intervals, so the data that a scrape needs is not in the CPU
/// caches.
const PAUSE: Duration = Duration::from_millis(200);

const MOST_MS: f64 = 20.0;
const MOST_MEGABYTES: f64 = 2.0;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(address: &str) -> bool {
    let scrapes: Vec<_> = (0..SCRAPES).map(|_| scrape(address)).collect();
    let times: Vec<_> = scrapes.iter().map(|(ms, _)| *ms).collect();
    let megabytes = scrapes.iter().map(|(_, bytes)| *bytes as f64 / 1e6).fold(0.0, f64::max);
    let longest = times.iter().copied().fold(0.0, f64::max);
    let ms = median(times);
    println!("{SCRAPES} scrapes of a node: median {ms:.1} ms, longest {longest:.1} ms");
    let is_fast = judge("median time of a scrape: below 20 ms", ms, " ms", ms < MOST_MS);
    judge("its size: below 2 MB", megabytes, " MB", megabytes < MOST_MEGABYTES) && is_fast
}

/// Performs a scrape and returns its duration in milliseconds and its size in bytes.
fn scrape(address: &str) -> (f64, usize) {
    std::thread::sleep(PAUSE);
    let begun = Instant::now();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(MAX_WAIT)).unwrap();
    write!(stream, "GET /metrics HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n").unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    let ms = begun.elapsed().as_secs_f64() * 1e3;
    assert!(answer.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&answer[..answer.len().min(300)]));
    (ms, answer.len())
}
