//! Tests that many idle sessions stay open and add no log entries.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use zraft::client::{Client, Session};
use zraft::codec;
use zraft::protocol::{
    MAX_FRAME_BYTES, MultiplexedRequest, PeerStatus, Request, SessionEvent, SessionRequest, SessionSecret, SessionStart,
};
use zraft::transport::{
    Connection, Credentials, Endpoint, FrameReader, FrameWriter, MultiplexedReader, MultiplexedWriter, Protocol,
    TlsFiles,
};
use zraft::types::PeerId;

use crate::harness::{MAX_WAIT, Nodes, runtime};

/// Sessions on one multiplexed stream. They bypass the client library so that the test can count the pings.
struct RawSessions {
    sessions: u64,
    writer: MultiplexedWriter,
    reader: MultiplexedReader,
}

impl RawSessions {
    async fn open(connection: &Connection, peer: &PeerId, (sessions, timeout_ms): (u64, u64)) -> Self {
        let (send, recv) = connection.open_bi().await.unwrap();
        let mut writer = FrameWriter::new(send, MAX_FRAME_BYTES);
        writer.write(&codec::encode(&Request::Numbered)).await.unwrap();
        let writer = MultiplexedWriter::over(writer, MAX_FRAME_BYTES);
        let reader = MultiplexedReader::over(FrameReader::new(recv, MAX_FRAME_BYTES), MAX_FRAME_BYTES);
        let mut raw = Self { sessions, writer, reader };
        let start = SessionStart::Open { timeout_ms, secret: SessionSecret(7) };
        let open = || MultiplexedRequest::Request(Request::Session { peer: peer.name().to_owned(), start });
        raw.ask(open, |opened| matches!(opened, SessionEvent::Attached { .. })).await;
        raw
    }

    /// Sends a request in each session, and waits until all are answered.
    async fn ask(&mut self, asked: impl Fn() -> MultiplexedRequest, is_answer: impl Fn(&SessionEvent) -> bool) {
        for session in 0..self.sessions {
            self.writer.queue(session, &codec::encode(&asked()).into()).unwrap();
        }
        self.writer.flush().await.unwrap();
        let mut answered = BTreeSet::new();
        while (answered.len() as u64) < self.sessions {
            let frame = timeout(MAX_WAIT, self.reader.next()).await.expect("an event comes in time").unwrap();
            let (session, event) = frame.expect("the stream goes on");
            let event = codec::decode(&event).unwrap();
            assert!(is_answer(&event) && answered.insert(session), "{event:?}");
        }
    }

    /// Pings periodically until the test ends. Returns the number of answered rounds.
    async fn idle(mut self, pause: Duration, mut end: watch::Receiver<bool>) -> u64 {
        for number in 1.. {
            let ping = || MultiplexedRequest::Session(SessionRequest::Ping { number });
            self.ask(ping, |event| *event == SessionEvent::Pong { number }).await;
            if timeout(pause, end.wait_for(|has_ended| *has_ended)).await.is_ok() {
                return number;
            }
        }
        unreachable!("numbers do not run out")
    }
}

/// Returns the status of a peer. `Nodes::status` would spawn a process and block this thread's pings.
async fn status(client: &Client, peer: &PeerId) -> PeerStatus {
    let ask = async {
        loop {
            if let Ok(status) = client.status(peer.node()).await {
                return status.peers.into_iter().find(|status| status.peer == *peer).unwrap();
            }
        }
    };
    timeout(MAX_WAIT, ask).await.expect("the node answers")
}

#[test]
fn two_thousand_idle_sessions_stay_open_and_cost_no_entries() {
    const CONNECTIONS: u64 = 4;
    const SESSIONS: u64 = 2000;
    const SESSION_TIMEOUT: Duration = Duration::from_secs(4);
    let nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let leader = nodes.peers("kv")[nodes.leader("kv")].clone();
    runtime().block_on(async {
        let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "alice")).unwrap();
        let endpoint = Endpoint::client(credentials).unwrap();
        let admin = nodes.client();
        let mut idling = JoinSet::new();
        let (end, has_ended) = watch::channel(false);
        for _ in 0..CONNECTIONS {
            let connection = endpoint.connect(leader.node(), Protocol::Client).await.unwrap();
            let (leader, has_ended) = (leader.clone(), has_ended.clone());
            let timeout_ms = SESSION_TIMEOUT.as_millis().try_into().unwrap();
            idling.spawn(async move {
                let sessions = RawSessions::open(&connection, &leader, (SESSIONS / CONNECTIONS, timeout_ms)).await;
                sessions.idle(SESSION_TIMEOUT / 8, has_ended).await
            });
        }
        let before = until_status(&admin, &leader, |status| status.sessions == SESSIONS).await;
        // Wait for more than twice the session timeout.
        sleep(SESSION_TIMEOUT * 2 + SESSION_TIMEOUT / 4).await;
        let after = status(&admin, &leader).await;
        assert_eq!((after.sessions, after.last), (before.sessions, before.last));
        end.send(true).unwrap();
        let pongs = idling.join_all().await;
        let fewest = pongs.iter().min();
        assert!(fewest >= Some(&3), "each was answered several times: {fewest:?}");

        // The pings have stopped and the streams are closed, so the sessions expire, with one entry each.
        let gone = until_status(&admin, &leader, |status| status.sessions == 0).await;
        assert!(gone.last.0 >= after.last.0 + SESSIONS, "{}", gone.last);
    });
}

async fn until_status(client: &Client, peer: &PeerId, holds: impl Fn(&PeerStatus) -> bool) -> PeerStatus {
    let deadline = Instant::now() + MAX_WAIT;
    loop {
        let status = status(client, peer).await;
        if holds(&status) {
            return status;
        }
        assert!(Instant::now() < deadline, "gave up waiting for another status than {status:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn sessions_of_the_library_keep_themselves_alive() {
    const SESSIONS: usize = 200;
    const SESSION_TIMEOUT: Duration = Duration::from_secs(2);
    let nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let peer = nodes.peers("kv")[0].clone();
    runtime().block_on(async {
        let mut opening = JoinSet::new();
        let client = nodes.client();
        for _ in 0..SESSIONS {
            let (client, peers) = (client.clone(), nodes.peers("kv"));
            opening.spawn(async move { Session::connect(client, peers, SESSION_TIMEOUT).await.unwrap() });
        }
        let mut sessions = opening.join_all().await;
        nodes.until_equal("kv");
        let before = nodes.status_of(&peer);
        assert_eq!(before["sessions"], SESSIONS);
        sleep(SESSION_TIMEOUT * 2).await;
        let after = nodes.status_of(&peer);
        assert_eq!((&after["sessions"], &after["last"]), (&before["sessions"], &before["last"]));
        for (session, notices) in &mut sessions {
            assert!(!session.is_suspended());
            let noticed = timeout(Duration::ZERO, notices.next()).await;
            assert!(noticed.is_err(), "no session was ever suspended: {noticed:?}");
        }
    });
}
