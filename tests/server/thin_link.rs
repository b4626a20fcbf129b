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

/// Sends `head`, and then `packet` again and again for `duration`, and returns whether the session's end arrives meanwhile.
async fn expires_beside_traffic(nodes: &Nodes, head: &[u8], packet: &[u8], duration: Duration) -> bool {
    let endpoint = Endpoint::client(Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap()).unwrap();
    let connection = endpoint.connect(nodes.address(0), Protocol::Client).await.unwrap();
    let (mut send, recv) = connection.open_bi().await.unwrap();
    let mut reader = MultiplexedReader::over(FrameReader::new(recv, MAX_FRAME_BYTES), MAX_FRAME_BYTES);
    let mut next_event = async || codec::decode::<SessionEvent>(&reader.next().await.unwrap().unwrap().1).unwrap();

    let start = SessionStart::Open { timeout_ms: TIMEOUT_MS, secret: SessionSecret(1) };
    let open = numbered(1, &MultiplexedRequest::Request(Request::Session { peer: "kv".to_owned(), start }));
    send.write_all(&[frame(&[&codec::encode(&Request::Numbered)]), open].concat()).await.unwrap();
    assert!(matches!(next_event().await, SessionEvent::Attached { .. }));

    let traffic = async {
        send.write_all(head).await.unwrap();
        let mut pace = interval(Duration::from_millis(100));
        loop {
            pace.tick().await;
            send.write_all(packet).await.unwrap();
        }
    };
    tokio::select! {
        event = next_event() => { assert_eq!(event, SessionEvent::Ended(SessionEnd::Expired)); true }
        _ = timeout(duration, traffic) => false,
    }
}

#[test]
fn a_backlog_keeps_a_session_open_and_other_traffic_does_not() {
    let nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);

    let ignored = numbered(2, &MultiplexedRequest::Detach);
    // With a backlog, packets are full, and end within a frame.
    let (head, tail) = ignored.split_at(1);
    let straddling = [tail, head].concat();
    let fragment = frame(&[&(2_u64 << 1 | 1).to_le_bytes(), b"of a long frame"]);

    let long = Duration::from_millis(2 * TIMEOUT_MS);
    let have_expired = runtime().block_on(async {
        tokio::join!(
            expires_beside_traffic(&nodes, head, &straddling, long),
            expires_beside_traffic(&nodes, &[], &fragment, long),
            expires_beside_traffic(&nodes, &[], &ignored, MAX_WAIT),
        )
    });
    assert_eq!(have_expired, (false, false, true));
}
