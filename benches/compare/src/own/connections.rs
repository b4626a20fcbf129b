//! Measures what many sessions with a connection and a trigger each cost while they are idle, and kills their leader.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::time::sleep;
use zraft::client::{Client, KvCommand, KvSession, Notice, Session};
use zraft::load::key_name;
use zraft::protocol::PeerStatus;
use zraft::transport::Credentials;
use zraft::types::{PeerId, RoleName};
use zraft_test_support::judge::judge;
use zraft_test_support::usage::Process;
use zraft_test_support::waiting::runtime;

use crate::processes::{MAX_WAIT, RunDir};
use crate::zraft_nodes::{KV, Zraft, patient};

const SESSIONS: usize = 10_000;
const OPENED_AT_ONCE: usize = 64;

/// This machine computes both sides of all handshakes, which delays the pings of the sessions that are back.
const SESSION_TIMEOUT: Duration = Duration::from_secs(120);

/// The pause after the last session has opened.
const SETTLING: Duration = Duration::from_secs(10);
/// Sessions that opened together do their periodic work together, so this spans whole periods: of their pings, of QUIC's
/// keepalives, and of their requests for the cluster's members.
const IDLE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// What the sessions have done so far.
#[derive(Default)]
struct Counts {
    triggers: AtomicUsize,
    ended: AtomicUsize,
}

pub fn measure(binary: &Path) {
    let run_dir = RunDir::new();
    let limits = format!("max_connections = {0}\nmax_connections_per_client = {0}", 2 * SESSIONS);
    let zraft = Zraft::start_nodes(&run_dir, binary, |_, _| limits.clone());
    zraft.create(KV, "kv");
    let leader = zraft.leading_node(KV);
    let (counts, memory_before) = (Arc::new(Counts::default()), leader.usage().memory());

    runtime().block_on(async {
        let opening = Arc::new(Semaphore::new(OPENED_AT_ONCE));
        for number in 0..SESSIONS {
            let (credentials, peers) = (zraft.credentials.clone(), zraft.peers(KV));
            tokio::spawn(hold_session(credentials, peers, number, Arc::clone(&opening), Arc::clone(&counts)));
        }
        println!("{SESSIONS} sessions were opened in {:.1} s", counts.until_triggers(SESSIONS).await.as_secs_f64());
        sleep(SETTLING).await;
        print_idle_cost(leader.usage(), memory_before).await;

        let term = status_of_leader(&zraft).await.term.0;
        leader.signal("-KILL").expect("the leader runs");
        let (failover, ()) = tokio::join!(counts.until_triggers(2 * SESSIONS), change_all_keys(&zraft));
        println!(
            "{:.1} s after the leader was killed, all triggers had fired and were set again",
            failover.as_secs_f64()
        );

        let (status, ended) = (status_of_leader(&zraft).await, counts.ended.load(Ordering::Relaxed));
        judge("sessions that have ended: none", ended as f64, "", ended == 0);
        judge("elections: one", (status.term.0 - term) as f64, "", status.term.0 == term + 1);
        println!("the idle CPU time and the failover must take at most 0.75 of version 0.3.0's; the goal is half");
    });
}

/// Opens a session, and sets its trigger again whenever that fires.
async fn hold_session(
    credentials: Credentials,
    peers: Vec<PeerId>,
    number: usize,
    opening: Arc<Semaphore>,
    counts: Arc<Counts>,
) {
    let permit = opening.acquire().await;
    let client = Client::new(credentials).expect("`ulimit -n` allows a socket for each session");
    let (session, mut notices) =
        Session::connect_with(client, peers, SESSION_TIMEOUT, patient()).await.expect("a session opens");
    let session = KvSession::new(session);
    drop(permit);

    'session: while session.watch(key_name(number as u64)).await.is_ok() {
        counts.triggers.fetch_add(1, Ordering::Relaxed);
        loop {
            match notices.next().await {
                Some(Notice::Fired { .. }) => break,
                Some(Notice::Suspended | Notice::Resumed) => {}
                Some(Notice::Ended(_)) | None => break 'session,
            }
        }
    }
    counts.ended.fetch_add(1, Ordering::Relaxed);
}

/// Fires all triggers, on a thread of its own, since this one is busy with the sessions.
async fn change_all_keys(zraft: &Zraft) {
    let (credentials, peers) = (zraft.credentials.clone(), zraft.peers(KV));
    let changing = async move {
        let client = Client::new(credentials).expect("a socket opens");
        let (session, _) = Session::connect_with(client, peers, MAX_WAIT, patient()).await.expect("a session opens");
        let mut writes = Vec::new();
        for number in 0..SESSIONS as u64 {
            let put = KvCommand::Put { key: key_name(number).into_bytes(), value: Vec::new() };
            writes.push(session.submit(zraft::codec::encode(&put)).await.expect("the session lives"));
        }
        writes.pop().expect("there are some").await.expect("the last write follows all others");
    };
    tokio::task::spawn_blocking(|| runtime().block_on(changing)).await.expect("the keys are written");
}

impl Counts {
    /// Waits until this many triggers were set, not counting on sessions that have ended. Returns how long that took.
    async fn until_triggers(&self, count: usize) -> Duration {
        let began = Instant::now();
        while self.triggers.load(Ordering::Relaxed) + self.ended.load(Ordering::Relaxed) < count {
            assert!(began.elapsed() < 2 * SESSION_TIMEOUT, "only {:?} of {count} triggers were set", self.triggers);
            sleep(POLL).await;
        }
        began.elapsed()
    }
}

async fn print_idle_cost(leader: Process, memory_before: u64) {
    let before = leader.time();
    sleep(IDLE).await;
    let percent = 100.0 * (leader.time() - before).div_duration_f64(IDLE);
    let memory = leader.memory();
    let each_kib = (memory.saturating_sub(memory_before) / SESSIONS as u64) >> 10;
    println!("the idle leader uses {percent:.1} % of a CPU and {} MiB, {each_kib} KiB per session", memory >> 20);
}

async fn status_of_leader(zraft: &Zraft) -> PeerStatus {
    let client = Client::new(zraft.credentials.clone()).expect("a socket opens");
    for peer in zraft.peers(KV) {
        let Ok(status) = client.status(peer.node()).await else { continue };
        if let Some(leader) = status.peers.into_iter().find(|peer| peer.role == RoleName::Leader) {
            return leader;
        }
    }
    panic!("the cluster has no leader");
}
