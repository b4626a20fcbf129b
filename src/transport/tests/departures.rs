//! What becomes of the connections of a process that has gone.

use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::*;

/// Opens connections on another runtime, runs `exit`, and ends that runtime without sending anything more.
async fn departed(
    server: &Endpoint,
    credentials: Credentials,
    count: usize,
    exit: impl Future<Output = ()> + Send + 'static,
) -> Vec<Connection> {
    let addr: NodeAddr = server.local_addr().unwrap().to_string().parse().unwrap();
    let process = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut held = Vec::new();
        runtime.block_on(async {
            for _ in 0..count {
                let endpoint = Endpoint::client(credentials.clone()).unwrap();
                held.push((endpoint.connect(&addr, Protocol::Client).await.unwrap(), endpoint));
            }
            exit.await;
        });
    });
    let mut accepted = Vec::new();
    for _ in 0..count {
        accepted.push(within(server.accept()).await.unwrap().connection);
    }
    process.await.unwrap();
    accepted
}

#[tokio::test]
async fn at_each_limit_only_silent_connections_are_displaced_and_only_as_many_as_needed() {
    let ca = authority();
    let ann = client(&ca).credentials();
    let other_node = node(&ca).0.credentials();
    for (limits, identity) in [
        (Limits { per_client: 4, ..Limits::default() }, &ann),
        (Limits { clients: 4, ..Limits::default() }, &ann),
        (Limits { per_node: 4, ..Limits::default() }, &other_node),
    ] {
        let (server, addr) = node_with(&ca, limits);
        let endpoint = Endpoint::client(identity.clone()).unwrap();
        let connect = || within(endpoint.connect(&addr, Protocol::Client));
        let live = connect().await.unwrap();
        let _accepted = within(server.accept()).await.unwrap();
        let dead = departed(&server, identity.clone(), 3, async {}).await;

        let admitted = join_all([connect(), connect()]).await;
        assert!(admitted.iter().all(Result::is_ok), "{admitted:?}");
        assert_eq!(dead.iter().filter_map(|connection| connection.closed().now_or_never()).count(), 2);
        let _last = connect().await.unwrap();

        // A displaced connection does not free its place twice.
        drop(dead);
        assert!(matches!(connect().await, Err(ConnectError::NotAdmitted { code: CloseCode::LIMIT, .. })));
        assert!(live.told_to_go_away().now_or_never().is_none(), "neither closed nor told to go away");
    }
}

#[tokio::test]
async fn a_client_displaces_no_connection_of_another_identity() {
    let ca = authority();
    let [ann, bob] = ["ann", "bob"].map(|name| credentials(&ca, &ca.issue_client(name, 1).unwrap()));
    let (server, addr) = node_with(&ca, Limits { clients: 2, ..Limits::default() });
    let endpoint = Endpoint::client(bob).unwrap();
    let _live = within(endpoint.connect(&addr, Protocol::Client)).await.unwrap();
    let _accepted = within(server.accept()).await.unwrap();
    let _silent = departed(&server, ann, 1, async {}).await;

    let refused = within(endpoint.connect(&addr, Protocol::Client)).await;
    assert!(matches!(refused, Err(ConnectError::NotAdmitted { code: CloseCode::LIMIT, .. })), "{refused:?}");
}

#[tokio::test]
async fn a_runtime_closes_even_the_connections_that_are_still_held() {
    let ca = authority();
    let (server, _) = node(&ca);
    for connection in departed(&server, client(&ca).credentials(), 20, Endpoint::close_all_clients()).await {
        let lost = within(connection.closed()).await;
        assert!(lost.to_string().contains("the client has finished"), "{lost}");
    }
}
