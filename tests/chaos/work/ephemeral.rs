//! Sessions that put ephemeral entries and end in different ways, and a client that lists the remaining entries.

use std::time::Duration;

use rand::RngExt as _;
use zraft::client::{Kv, KvCommand, KvError, Session, SessionFailure};
use zraft::codec;
use zraft_test_support::chaos::check::ephemeral::GONE_WITHIN_NS;
use zraft_test_support::chaos::history::{Answer, Call, Notice, Outcome};

use super::counter::answered;
use super::outcome::{of_read, of_write};
use super::worker::{Reporter, Worker};

const TIMEOUT: Duration = Duration::from_secs(5);
const PACE: Duration = Duration::from_millis(500);
/// Maximum number of entries that a session puts, and of other writes that follow them.
const MAX_ENTRIES: u32 = 3;
const MAX_WRITES: u32 = 30;

const PREFIX: &str = "ephemeral/";
/// More entries than ever exist at the same time.
const MAX_LISTED: usize = 1000;

/// Opens sessions one after another and puts entries in each.
pub async fn run_sessions(mut worker: Worker) {
    while let Some((session, notices)) = worker.session("kv", TIMEOUT).await {
        let reporter = worker.reporter(&session);
        let follow = tokio::spawn(reporter.clone().follow(notices, |_| {}));
        let is_served = use_session(&mut worker, &session).await;
        end(&mut worker, session, &reporter, is_served).await;
        // The task exits when the session is dropped or reports that it has ended.
        follow.await.expect("notices are recorded without a panic");
    }
}

/// Closes a session, or sometimes drops it without closing it.
pub async fn end(worker: &mut Worker, session: Session, reporter: &Reporter, is_served: bool) {
    if is_served && worker.rng.random_ratio(1, 3) {
        reporter.notice(Notice::Abandoned);
        return;
    }
    let id = session.id().0;
    worker.record(Call::Close { session: id }, async { of_write(session.close().await.map(|()| Answer::Done)) }).await;
}

/// Puts entries, then keeps writing to prove that the session is alive. Returns false if the session might have ended.
async fn use_session(worker: &mut Worker, session: &Session) -> bool {
    let id = session.id().0;
    for _ in 0..worker.rng.random_range(1..=MAX_ENTRIES) {
        let key = worker.key();
        let command = put(&format!("{PREFIX}{key}"), worker.value());
        let act = async { of_write(write_ephemeral(session, command).await) };
        if !matches!(worker.record(Call::PutEphemeral { session: id, key }, act).await, Outcome::Ok(_)) {
            return false;
        }
    }
    for _ in 0..worker.rng.random_range(1..=MAX_WRITES) {
        if worker.is_stopped() {
            return true;
        }
        worker.pause(PACE).await;
        let command = put(&format!("alive/{id}"), worker.value());
        let act = async { of_write(write(session, command).await) };
        if !matches!(worker.record(Call::Live { session: id }, act).await, Outcome::Ok(_)) {
            return false;
        }
    }
    true
}

fn put(key: &str, value: u64) -> Vec<u8> {
    codec::encode(&KvCommand::Put { key: key.into(), value: value.to_string().into_bytes() })
}

async fn write_ephemeral(session: &Session, command: Vec<u8>) -> Result<Answer, SessionFailure> {
    answered(session.submit_ephemeral(command).await?).await.map(|_| Answer::Done)
}

async fn write(session: &Session, command: Vec<u8>) -> Result<Answer, SessionFailure> {
    answered(session.submit(command).await?).await.map(|_| Answer::Done)
}

/// Lists all entries repeatedly.
pub async fn list(mut worker: Worker) {
    let kv = Kv::new(worker.light("kv"));
    while !worker.is_stopped() {
        worker.record(Call::Look, async { of_read(entries(&kv).await) }).await;
        worker.pause(PACE).await;
    }
}

async fn entries(kv: &Kv) -> Result<Answer, KvError> {
    let entries = kv.list(PREFIX, MAX_LISTED).await?;
    let key = |key: &[u8]| std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?.parse().ok();
    // Session 0, which does not exist, stands for no owner.
    let owner = |entry: &zraft::client::KvEntry| Some((key(&entry.key)?, entry.session.unwrap_or(0)));
    Ok(Answer::Owners(entries.iter().filter_map(owner).collect()))
}

/// Lists the entries until all are gone or the deadline for that has passed.
pub async fn list_until_gone(mut worker: Worker) {
    let kv = Kv::new(worker.light("kv"));
    let max_wait = Duration::from_nanos(GONE_WITHIN_NS) + Duration::from_secs(5);
    let deadline = tokio::time::Instant::now() + max_wait;
    loop {
        let found = worker.record_until_ok(Call::Look, || async { of_read(entries(&kv).await) }).await;
        let is_gone = matches!(&found, Some(Answer::Owners(owners)) if owners.is_empty());
        if is_gone || found.is_none() || tokio::time::Instant::now() > deadline {
            return;
        }
        tokio::time::sleep(PACE).await;
    }
}
