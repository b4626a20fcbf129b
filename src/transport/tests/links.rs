//! Connections over networks that are slow, translate addresses, or know nodes by several names.

use tokio::net::UdpSocket;
use tokio::sync::Notify;

use super::*;

/// A path between one dialing process and a node, with a delay each way. The node sees packets come from another port
/// after each `rebind`, as behind a NAT that has forgotten the connection.
async fn path(front: UdpSocket, node: SocketAddr, delay: Duration, rebind: Arc<Notify>) {
    let bind = async || Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let send = |via: &Arc<UdpSocket>, packet: &[u8], to: SocketAddr| {
        let (via, packet) = (Arc::clone(via), packet.to_vec());
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            // QUIC tolerates a lost packet.
            drop(via.send_to(&packet, to).await);
        });
    };
    let (front, mut back, mut dialer) = (Arc::new(front), bind().await, None);
    let (mut to_node, mut to_dialer) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    loop {
        tokio::select! {
            Ok((size, from)) = front.recv_from(&mut to_node) => {
                // A single byte is not a QUIC packet but a liveness probe from a separate socket.
                dialer = dialer.filter(|_| size == 1).or(Some(from));
                send(&back, &to_node[..size], node);
            }
            Ok((size, _)) = back.recv_from(&mut to_dialer) => {
                dialer.into_iter().for_each(|dialer| send(&front, &to_dialer[..size], dialer));
            }
            () = rebind.notified() => back = bind().await,
        }
    }
}

/// A node that is reached through such a path, which also advertises that address.
async fn node_behind(ca: &CertificateAuthority, delay: Duration) -> (Endpoint, NodeAddr, Arc<Notify>) {
    let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let addr: NodeAddr = front.local_addr().unwrap().to_string().parse().unwrap();
    let (socket, rebind) = (bind("127.0.0.1:0".parse().unwrap()).unwrap(), Arc::default());
    tokio::spawn(path(front, socket.local_addr().unwrap(), delay, Arc::clone(&rebind)));
    let credentials = credentials(ca, &ca.issue_node(&addr, &[], 1).unwrap());
    (Endpoint::server_on(socket, credentials, Limits::default()).unwrap(), addr, rebind)
}

/// Sends a byte each way, on streams of their own.
async fn exchange(one: &Connection, other: &Connection) {
    for (from, to) in [(one, other), (other, one)] {
        let mut stream = from.open_uni().await.unwrap();
        stream.write_all(&[7]).await.unwrap();
        stream.finish().unwrap();
        assert_eq!(to.accept_uni().await.unwrap().read_to_end(1).await.unwrap(), [7]);
    }
}

#[tokio::test]
async fn a_connection_survives_a_nat_that_gives_it_another_port() {
    let ca = authority();
    let (server, addr, rebind) = node_behind(&ca, Duration::ZERO).await;
    let client = client(&ca);
    let dialed = within(client.connect(&addr, Protocol::Client)).await.unwrap();
    let accepted = within(server.accept()).await.unwrap().connection;
    within(exchange(&dialed, &accepted)).await;
    let before = accepted.remote();
    rebind.notify_one();
    within(exchange(&dialed, &accepted)).await;
    eventually("the node sees the new port", || accepted.remote() != before).await;
}

#[tokio::test]
async fn a_handshake_may_take_longer_than_the_first_answer() {
    let (ca, silence_timeout) = (authority(), Duration::from_secs(1));
    let (_server, addr, _) = node_behind(&ca, Duration::from_millis(300)).await;
    let start = Instant::now();
    let ann = client(&ca);
    within(ann.connect_unless_silent(&addr, Protocol::Client, silence_timeout)).await.unwrap();
    assert!(start.elapsed() > silence_timeout, "the link is not long enough for this test");

    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let silent: NodeAddr = silent.local_addr().unwrap().to_string().parse().unwrap();
    let after = Duration::from_millis(50);
    let error = within(ann.connect_unless_silent(&silent, Protocol::Client, after)).await.unwrap_err();
    assert_eq!(error, ConnectError::Timeout { node: silent, after });
}

#[tokio::test]
async fn a_handshake_whose_node_restarts_is_repeated() {
    let ca = authority();
    let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let addr: NodeAddr = front.local_addr().unwrap().to_string().parse().unwrap();
    // With another key, the second process resets nothing, as if it had been down when the first packets were sent.
    let [before, after] = [(); 2].map(|()| {
        let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let credentials = credentials(&ca, &ca.issue_node(&addr, &[], 1).unwrap());
        Endpoint::server_on(socket, credentials, Limits::default()).unwrap()
    });

    // The first process responds once, and receives nothing after that.
    let [before_at, after_at] = [&before, &after].map(|process| process.local_addr().unwrap());
    tokio::spawn(async move {
        let mut packet = vec![0; 1 << 16];
        let mut node = before_at;
        let mut dialer = None;
        while let Ok((size, from)) = front.recv_from(&mut packet).await {
            let is_from_node = [before_at, after_at].contains(&from);
            let dialer = *dialer.get_or_insert(from);
            front.send_to(&packet[..size], if is_from_node { dialer } else { node }).await.unwrap();
            if is_from_node {
                node = after_at;
            }
        }
    });

    let ann = client(&ca);
    let dialed = within(ann.connect(&addr, Protocol::Client)).await.unwrap();
    let accepted = within(after.accept()).await.unwrap().connection;
    within(exchange(&dialed, &accepted)).await;
}

#[tokio::test]
async fn clients_reach_a_node_by_its_other_names_and_nodes_do_not() {
    let ca = authority();
    let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let addr: NodeAddr = socket.local_addr().unwrap().to_string().parse().unwrap();
    let issued = ca.issue_node(&addr, &["localhost".to_owned()], 1).unwrap();
    let _server = Endpoint::server_on(socket, credentials(&ca, &issued), Limits::default()).unwrap();
    let other_name: NodeAddr = format!("localhost:{}", addr.port()).parse().unwrap();
    let connection = within(client(&ca).connect(&other_name, Protocol::Client)).await.unwrap();
    assert_eq!(connection.identity(), &Role::Node(addr.clone()));
    let error = within(node(&ca).0.connect(&other_name, Protocol::Peer)).await.unwrap_err();
    assert_eq!(error, ConnectError::WrongNode { expected: other_name, found: format!("zraft://node/{addr}") });
}
