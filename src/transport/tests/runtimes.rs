//! An endpoint whose handshakes have a runtime of their own.

use tokio::runtime::{Builder, Handle};

use super::*;

#[tokio::test]
async fn established_connections_do_not_wait_for_the_thread_of_handshakes() {
    let pool = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (ca, socket) = (authority(), bind("127.0.0.1:0".parse().unwrap()).unwrap());
    let addr: NodeAddr = socket.local_addr().unwrap().to_string().parse().unwrap();
    let credentials = credentials(&ca, &ca.issue_node(&addr, &[], 1).unwrap());
    let runtimes =
        Runtimes { handshakes: pool.handle().clone(), network: Handle::current(), clients: Handle::current() };
    let (server, (other, _)) =
        (Endpoint::for_node(socket, credentials, Limits::default(), runtimes).unwrap(), node(&ca));
    let mut connections = Vec::new();
    for protocol in [Protocol::Peer, Protocol::Client] {
        let (dialed, accepted) = within(async { tokio::join!(other.connect(&addr, protocol), server.accept()) }).await;
        connections.push((dialed.unwrap(), accepted.unwrap().connection));
    }

    let ((release, released), (blocked, is_blocked)) =
        (std::sync::mpsc::channel::<()>(), tokio::sync::oneshot::channel());
    pool.spawn(async move { (blocked.send(()), released.recv()) });
    is_blocked.await.unwrap();
    for (dialed, accepted) in &connections {
        assert!(dialed.answers(DEADLINE).await && accepted.answers(DEADLINE).await, "{dialed:?}");
    }

    drop(release);
    pool.shutdown_background();
}
