//! Tests a client whose pings wait behind its own data, and that sends none out of band.

use std::time::Duration;

use tokio::time::{interval, timeout};
use zraft::codec;
use zraft::protocol::{
    MAX_FRAME_BYTES, MultiplexedRequest, Request, SessionEnd, SessionEvent, SessionSecret, SessionStart,
};
use zraft::transport::{Credentials, Endpoint, FrameReader, MultiplexedReader, Protocol, TlsFiles};

use crate::harness::{MAX_WAIT, Nodes, runtime};

const TIMEOUT_MS: u64 = 5_000;

fn frame(parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&(body.len() as u32).to_le_bytes()[..], &body].concat()
}

fn numbered(number: u64, request: &MultiplexedRequest) -> Vec<u8> {
    frame(&[&(number << 1).to_le_bytes(), &codec::encode(request)])
}

/// Sends other frames in pieces for `duration`, and returns whether the session's end arrives meanwhile.
async fn expires_beside_traffic(nodes: &Nodes, splits_frames: bool, duration: Duration) -> bool {
    let endpoint = Endpoint::client(Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap()).unwrap();
    let connection = endpoint.connect(nodes.address(0), Protocol::Client).await.unwrap();
    let (mut send, recv) = connection.open_bi().await.unwrap();
    let mut reader = MultiplexedReader::over(FrameReader::new(recv, MAX_FRAME_BYTES), MAX_FRAME_BYTES);
    let mut next_event = async || codec::decode::<SessionEvent>(&reader.next().await.unwrap().unwrap().1).unwrap();

    let start = SessionStart::Open { timeout_ms: TIMEOUT_MS, secret: SessionSecret(1) };
    let open = numbered(1, &MultiplexedRequest::Request(Request::Session { peer: "kv".to_owned(), start }));
    send.write_all(&[frame(&[&codec::encode(&Request::Numbered)]), open].concat()).await.unwrap();
    assert!(matches!(next_event().await, SessionEvent::Attached { .. }));

    // With a backlog, packets are full, and end within a frame.
    let ignored = numbered(2, &MultiplexedRequest::Detach);
    let (head, tail) = ignored.split_at(usize::from(splits_frames));
    let traffic = async {
        send.write_all(head).await.unwrap();
        let mut pace = interval(Duration::from_millis(100));
        loop {
            pace.tick().await;
            send.write_all(&[tail, head].concat()).await.unwrap();
        }
    };
    tokio::select! {
        event = next_event() => event == SessionEvent::Ended(SessionEnd::Expired),
        _ = timeout(duration, traffic) => false,
    }
}

#[test]
fn a_backlog_keeps_a_session_open_and_other_traffic_does_not() {
    let nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);
    runtime().block_on(async {
        let with_backlog = expires_beside_traffic(&nodes, true, Duration::from_millis(2 * TIMEOUT_MS));
        assert_eq!(tokio::join!(with_backlog, expires_beside_traffic(&nodes, false, MAX_WAIT)), (false, true));
    });
}
