//! Tests the HTTP responses that probes, Prometheus and browsers get from a node, regardless of what its clusters and
//! other clients do.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;
pub use zraft_test_support::http::{Answer, connect, send};

use crate::harness::{MAX_WAIT, Nodes, until};

/// Sends `question` repeatedly without reading any response, until the node closes the connection. Calls `meanwhile`
/// once the node has stopped reading.
pub fn send_without_reading(mut stream: TcpStream, question: &[u8], meanwhile: impl FnOnce()) {
    stream.set_write_timeout(Some(Duration::from_millis(100))).unwrap();
    let mut sent = 0;
    let mut ask = || match stream.write(&question[sent..]) {
        Ok(count) => {
            sent = (sent + count) % question.len();
            Ok(true)
        }
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => Ok(false),
        Err(error) => Err(error),
    };
    while ask().unwrap() {}
    meanwhile();
    let deadline = Instant::now() + MAX_WAIT;
    while ask().is_ok() {
        assert!(Instant::now() < deadline, "a client that does not read is still connected");
    }
}

pub fn get(address: &str, path: &str) -> Answer {
    send(address, &format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n"))
}

/// Returns the value of a metric sample. `sample` omits the `zraft_` prefix.
pub fn metric(address: &str, sample: &str) -> Option<f64> {
    let text = get(address, "/metrics").body;
    text.lines().find_map(|line| line.strip_prefix("zraft_")?.strip_prefix(sample)?.trim().parse().ok())
}

/// Starts nodes that serve HTTP on the same port number as QUIC, and creates a cluster on them.
fn start(count: usize, settings: &str) -> Nodes {
    let mut nodes = Nodes::prepare(count);
    (0..count).for_each(|number| start_node(&mut nodes, number, settings));
    nodes.create("kv", "kv", &[]);
    nodes
}

fn start_node(nodes: &mut Nodes, number: usize, settings: &str) {
    let address = nodes.address(number).to_string();
    nodes.start_node_with(number, &format!("http_addr = \"{address}\"\nready_grace_ms = 0\n{settings}"));
}

#[test]
fn a_node_answers_probes_and_scrapes_and_says_what_is_wrong_with_a_request() {
    let nodes = start(1, "");
    let address = nodes.address(0).as_str();
    assert_eq!(get(address, "/livez").json()["alive"], true);
    until("the cluster is ready", || ["/readyz/kv", "/readyz"].iter().all(|path| get(address, path).status == 200));
    let ready = get(address, "/readyz");
    assert_eq!((ready.status, &ready.json()["clusters"]["kv"]["ready"]), (200, &Value::Bool(true)));
    let unknown = get(address, "/readyz/other");
    assert!(unknown.status == 404 && unknown.head.contains("application/problem+json"), "{}", unknown.head);
    assert!(unknown.json()["detail"].as_str().unwrap().contains("no peer 'other'"), "{}", unknown.body);

    let peer = nodes.peers("kv")[0].to_string();
    nodes.run_ok(&["kv", "put", &peer, "a", "1"]);
    // The backend refuses this, but it still counts as a write.
    nodes.run_err(1, &["write", &peer, "no command", "--request-id", "first"]);
    nodes.run_ok(&["kv", "get", &peer, "a"]);
    assert!(get(address, "/metrics").head.contains("text/plain; version=0.0.4"));
    for (sample, least) in [
        ("cluster_is_leader{cluster=\"kv\"}", 1.0),
        ("cluster_writes_total{cluster=\"kv\"}", 2.0),
        ("cluster_queries_total{cluster=\"kv\"}", 1.0),
        ("cluster_fuel_total{cluster=\"kv\"}", 1.0),
        ("cluster_memory_bytes{cluster=\"kv\"}", 65_536.0),
        ("cluster_memory_budget_bytes{cluster=\"kv\"}", 1_073_741_824.0),
        ("cluster_commit_index{cluster=\"kv\"}", 2.0),
        ("request_duration_seconds_count{kind=\"write\"}", 1.0),
        ("request_duration_seconds_count{kind=\"query\"}", 1.0),
        ("fsync_duration_seconds_count", 1.0),
        ("commit_duration_seconds_count", 1.0),
        ("apply_duration_seconds_count", 1.0),
        ("connections{kind=\"http\"}", 1.0),
        ("http_requests_total{code=\"200\"}", 3.0),
        ("http_requests_total{code=\"404\"}", 1.0),
        ("http_requests_total{code=\"401\"}", 0.0),
        ("certificate_expiry_timestamp_seconds", 1.0),
    ] {
        let value = metric(address, sample);
        assert!(value.is_some_and(|value| value >= least), "{sample}: {value:?}");
    }

    let request =
        |line: &str, headers: &str| send(address, &format!("{line} HTTP/1.1\r\nconnection: close\r\n{headers}\r\n"));
    let host = format!("host: {address}\r\n");
    for line in ["POST /metrics", "POST /console", "POST /v1/kv/openapi.json"] {
        let answer = request(line, &format!("{host}content-length: 0\r\n"));
        assert!(answer.status == 405 && answer.head.contains("allow: get"), "{}", answer.head);
        assert!(answer.body.contains("does not accept POST"), "{}", answer.body);
    }
    assert!(request("GET /nothing", &host).json()["detail"].as_str().unwrap().contains("/metrics"));
    assert_eq!(request("GET /metrics", "host: evil.example\r\n").status, 421);
    assert_eq!(request("GET /metrics", &format!("{host}x: {}\r\n", "y".repeat(20 << 10))).status, 431);
    assert_eq!(send(address, "what is this\r\n\r\n").status, 400);
}

#[test]
fn the_limit_of_open_files_is_raised_and_bounds_the_connections() {
    let mut nodes = Nodes::prepare(1);
    let address = nodes.address(0).to_string();
    let limited = ["sh", "-c", r#"ulimit -Sn 200 && ulimit -Hn 800 && exec "$0" "$@""#];
    nodes.start_node_under(&limited, 0, &format!("http_addr = \"{address}\""));
    assert_eq!(metric(&address, "http_max_connections"), Some(600.0));
    nodes.until_logged(0, "the limit of open files allows fewer HTTP connections");
}

#[test]
fn the_loss_of_a_peer_and_that_of_the_majority_are_seen() {
    let mut nodes = start(3, "");
    let ready = |nodes: &Nodes, number: usize| get(nodes.address(number).as_str(), "/readyz").status == 200;
    until("all are ready", || (0..3).all(|number| ready(&nodes, number)));
    let first = nodes.leader("kv");
    nodes.kill(first);
    let others: Vec<_> = (0..3).filter(|number| *number != first).collect();
    let misses_one =
        |number: &usize| metric(nodes.address(*number).as_str(), "cluster_silent_members{cluster=\"kv\"}") == Some(1.0);
    until("another leads and misses the first", || others.iter().any(misses_one));
    until("the others are ready", || others.iter().all(|number| ready(&nodes, *number)));

    nodes.kill(others[0]);
    let left = nodes.address(others[1]).to_string();
    until("the last one has no leader", || metric(&left, "cluster_has_leader{cluster=\"kv\"}") == Some(0.0));
    let answer = get(&left, "/readyz/kv");
    assert_eq!((answer.status, &answer.json()["ready"]), (503, &Value::Bool(false)));
    assert!(answer.json()["detail"].as_str().unwrap().contains("kv: it has no leader"), "{}", answer.body);
    assert_eq!(get(&left, "/livez").status, 200, "a restart would not help");

    start_node(&mut nodes, others[0], "");
    until("the majority is ready again", || ready(&nodes, others[0]) && ready(&nodes, others[1]));
}

#[test]
fn clients_that_send_or_read_nothing_are_disconnected_and_delay_nobody() {
    const SILENT: usize = 100;
    let nodes = start(1, "");
    let (address, peer) = (nodes.address(0).as_str(), nodes.peers("kv")[0].to_string());
    let silent: Vec<_> = (0..SILENT)
        .map(|number| {
            let mut stream = connect(address);
            // Half of the connections send a partial request.
            let begun = if number % 2 == 0 { "GET /metrics HTTP/1.1\r\nhost: " } else { "" };
            stream.write_all(begun.as_bytes()).unwrap();
            stream
        })
        .collect();
    // Send requests endlessly and read none of the responses, which are as long as the requests.
    let question = format!("GET /{} HTTP/1.1\r\nhost: {address}\r\n\r\n", "x".repeat(8 << 10));
    send_without_reading(connect(address), question.as_bytes(), || {
        assert_eq!(get(address, "/livez").status, 200);
        assert_eq!(get(address, "/metrics").status, 200);
        nodes.run_ok(&["kv", "put", &peer, "a", "1"]);
        for mut stream in silent {
            let mut rest = Vec::new();
            // The node might reset the connection instead.
            let ended = stream.read_to_end(&mut rest);
            assert!(!ended.is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "the connection is still open");
        }
    });
    until("only this connection is open", || metric(address, "connections{kind=\"http\"}") == Some(1.0));
}

/// Creates an HTTPS client that presents the certificate `name`, if one is given.
pub fn tls(nodes: &Nodes, certs: &std::path::Path, name: Option<&str>) -> StreamOwned<ClientConnection, TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(nodes.certs().join("ca.pem")).unwrap()).unwrap();
    #[allow(deprecated, reason = "nodes use ring too")]
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let config = match name {
        None => builder.with_no_client_auth(),
        Some(name) => {
            let certificate = CertificateDer::from_pem_file(certs.join(format!("{name}.pem"))).unwrap();
            let key = PrivateKeyDer::from_pem_file(certs.join(format!("{name}-key.pem"))).unwrap();
            builder.with_client_auth_cert(vec![certificate], key).unwrap()
        }
    };
    let server = ServerName::try_from("127.0.0.1").unwrap();
    let connection = ClientConnection::new(Arc::new(config), server).unwrap();
    StreamOwned::new(connection, connect(nodes.address(0).as_str()))
}

const SECURE_REQUEST: &[u8] = b"GET /livez HTTP/1.1\r\nhost: any.example\r\nconnection: close\r\n\r\n";

#[test]
fn https_uses_the_nodes_certificate_also_after_it_was_replaced_and_refuses_strangers() {
    let nodes = start(1, "http_tls = \"on\"");
    let certs = nodes.certs();
    let mut presented = Vec::new();
    for round in 0..2 {
        for name in [None, Some("admin")] {
            let mut client = tls(&nodes, &certs, name);
            client.write_all(SECURE_REQUEST).unwrap();
            presented.push(client.conn.peer_certificates().unwrap()[0].clone());
            assert_eq!(Answer::read(client).json()["alive"], true);
        }
        if round == 0 {
            nodes.run_ok(&["cert", "node", "--replace", nodes.address(0).as_str()]);
            until("the new certificate is in use", || nodes.log(0).contains("the certificates were replaced"));
        }
    }
    assert!(presented[0] == presented[1] && presented[2] == presented[3] && presented[0] != presented[2]);

    let other = nodes.folder().join("other");
    let of_other = ["--certs", other.to_str().unwrap()];
    nodes.run_ok(&[&["cert", "ca"], &of_other[..]].concat());
    nodes.run_ok(&[&["cert", "client", "eve", "--admin"], &of_other[..]].concat());
    let mut stranger = tls(&nodes, &other, Some("eve"));
    let mut answer = Vec::new();
    let refused = stranger.write_all(SECURE_REQUEST).and_then(|()| stranger.read_to_end(&mut answer));
    assert!(refused.is_err() && answer.is_empty(), "{}", String::from_utf8_lossy(&answer));
}

#[test]
fn new_certificates_close_only_the_connections_of_revoked_clients() {
    let mut nodes = Nodes::prepare(1);
    let certs = nodes.certs();
    let revoke = |nodes: &Nodes, name: &str| {
        nodes.run_ok(&["cert", "revoke", certs.join(format!("{name}.pem")).to_str().unwrap()]);
    };
    for name in ["ann", "bob"] {
        nodes.run_ok(&["cert", "client", name]);
    }
    revoke(&nodes, "ann");
    nodes.start_node_with(0, &format!("http_addr = '{}'\nhttp_tls = 'on'\ncrl = 'certs/crl.pem'", nodes.address(0)));

    let [anonymous, admin, mut bob] = [None, Some("admin"), Some("bob")].map(|name| {
        let mut client = tls(&nodes, &certs, name);
        client.write_all(b"HEAD /livez HTTP/1.1\r\nhost: any.example\r\n\r\n").unwrap();
        assert!(client.read(&mut [0; 4096]).unwrap() > 0);
        client
    });
    revoke(&nodes, "bob");
    assert_eq!(bob.read(&mut [0]).unwrap(), 0);
    for mut client in [anonymous, admin] {
        client.write_all(SECURE_REQUEST).unwrap();
        assert_eq!(Answer::read(client).json()["alive"], true);
    }
}

#[test]
fn logs_are_json_if_the_settings_say_so() {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, "log_format = \"json\"");
    assert!(nodes.terminate(0));
    let log = nodes.log(0);
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let up = lines.iter().find(|line| line["message"] == "the node is up").unwrap();
    assert_eq!((&up["level"], up["node"].as_str()), (&Value::from("INFO"), Some(nodes.address(0).as_str())));
}
