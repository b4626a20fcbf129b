//! Registers: a handful of keys with put, get and compare-and-set.

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt as _;
use zraft::client::{CompareAndSet, Kv, KvEntry, KvError, KvExpected, KvQuery, KvReply};
use zraft::codec;
use zraft_test_support::chaos::history::{Answer, Call, Outcome};

use super::outcome::{of_read, of_write};
use super::worker::Worker;

const KEYS: u32 = 5;
const PACE: Duration = Duration::from_millis(120);
/// The pace of clients that read from one node.
const READ_PACE: Duration = Duration::from_millis(200);

fn name(key: u32) -> String {
    format!("register/{key}")
}

/// Parses the value of an entry. Anything other than a number is mapped to 0, which no client writes.
fn value(entry: Option<KvEntry>) -> Option<u64> {
    entry.map(|entry| String::from_utf8_lossy(&entry.value).parse().unwrap_or(0))
}

/// Reads and writes through any node.
pub async fn run(mut worker: Worker) {
    let kv = Kv::new(worker.light("kv"));
    // The value of each key that this client saw last, for compare-and-set.
    let mut seen = [None; KEYS as usize];
    while !worker.is_stopped() {
        let key = worker.rng.random_range(0..KEYS);
        let new = worker.value();
        let last = &mut seen[key as usize];
        let answer = match (worker.rng.random_range(0..10), *last) {
            (0..4, _) | (_, None) => read(&mut worker, &kv, key).await,
            (4..7, _) => {
                let put = async { of_write(kv.put(name(key), new.to_string()).await.map(|_| Answer::Done)) };
                worker.record(Call::Put { key, value: new }, put).await
            }
            (_, Some(expected)) => {
                let act = async { of_write(exchange(&kv, key, expected, new).await) };
                worker.record(Call::CompareAndSet { key, expected, value: new }, act).await
            }
        };
        match answer {
            Outcome::Ok(Answer::Value(found)) => *last = found.or(Some(0)),
            Outcome::Ok(_) => *last = Some(new),
            Outcome::Failed(_) | Outcome::Unknown(_) => {}
        }
        worker.pause(PACE).await;
    }
}

async fn exchange(kv: &Kv, key: u32, expected: u64, new: u64) -> Result<Answer, KvError> {
    let expected = KvExpected::Value(expected.to_string().into_bytes());
    Ok(match kv.compare_and_set(name(key), expected, Some(new.to_string().into_bytes())).await? {
        CompareAndSet::Done(_) => Answer::Done,
        CompareAndSet::Conflict(found) => Answer::Value(value(found)),
    })
}

async fn read(worker: &mut Worker, kv: &Kv, key: u32) -> Outcome {
    let get = async { of_read(kv.get(name(key)).await.map(|entry| Answer::Value(value(entry)))) };
    worker.record(Call::Get { key }, get).await
}

/// Reads from a single node, even if the other nodes disagree with it. This ensures that deposed leaders get reads too.
pub async fn read_at(mut worker: Worker, node: usize) {
    while !worker.is_stopped() {
        let key = worker.rng.random_range(0..KEYS);
        let query = worker.query_at(node, "kv", codec::encode(&KvQuery::Get { key: name(key).into() }).into());
        let answer = |reply: Bytes| match codec::decode(&reply) {
            Ok(KvReply::Entry(entry)) => Answer::Value(value(entry)),
            other => Answer::Broken(format!("{other:?}")),
        };
        worker.record(Call::Get { key }, async { of_read(query.await.map(answer)) }).await;
        worker.pause(READ_PACE).await;
    }
}

pub async fn read_all(mut worker: Worker) {
    let kv = Kv::new(worker.light("kv"));
    for key in 0..KEYS {
        let get = || async { of_read(kv.get(name(key)).await.map(|entry| Answer::Value(value(entry)))) };
        worker.record_until_ok(Call::Get { key }, get).await;
    }
}
