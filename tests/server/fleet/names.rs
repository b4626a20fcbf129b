//! Any node answers for any cluster, and a name belongs to one cluster of the fleet.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use zraft::client::{Bincode, Codec as _, KvQuery};

use super::Fleet;
use crate::harness::until;
use crate::http::{Answer, connect};

impl Fleet {
    /// Sends a request as alice, and returns the connection.
    fn request(&self, node: usize, line: &str, headers: &str, body: &[u8]) -> std::net::TcpStream {
        let (address, token, length) = (self.address(node), self.run("token alice"), body.len());
        let head = format!(
            "{line} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {length}\r\n\
             authorization: Bearer {token}\r\n{headers}\r\n"
        );
        let mut stream = connect(address);
        stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
        stream
    }

    fn read_over_http(&self, node: usize, name: &str) -> Answer {
        let query = Bincode::encode(&KvQuery::Get { key: b"key".to_vec() }).unwrap();
        Answer::read(self.request(node, &format!("POST /v1/{name}/query"), "", &query))
    }
}

#[test]
fn each_node_answers_for_a_cluster_as_soon_as_it_exists() {
    let fleet = Fleet::start("abc");
    until("the node knows that it has lost no peers", || fleet.read_over_http(2, "t").status == 404);
    assert!(fleet.fail(1, "kv get t key").contains("no peer 't'"));

    fleet.run(&format!("create t@{} --backend kv --default-access none --grant alice=read", fleet.address(1)));
    for node in [2, 0, 1] {
        assert_eq!(fleet.read_over_http(node, "t").status, 200);
        let peer = format!("t@{}", fleet.address(node));
        fleet.run(&format!("kv put {peer} key {node}"));
        assert_eq!(fleet.run(&format!("kv get {peer} key --as alice")), node.to_string());
        assert!(fleet.fail(1, &format!("kv put {peer} key x --as alice")).contains("alice"));
        assert_eq!(Answer::read(fleet.request(node, "POST /v1/t/write", "", b"x")).status, 403);
    }
    for command in ["members t", "settings t", "access t", "status t", "health t --timeout-ms 30s", "logs t"] {
        fleet.run(command);
    }
    fleet.run(&format!("backup t {}", fleet.nodes.folder().join("t.backup").display()));

    // The nodes must not hold on to the first cluster of that name.
    fleet.run("delete t --yes");
    fleet.run(&format!("create t@{} --service seats", fleet.address(2)));
    until("the new cluster answers", || {
        Answer::read(fleet.request(0, "GET /v1/t/openapi.json", "", b"")).status == 200
    });
    fleet.run("call t set-capacity concert 5");
    let events = fleet.request(0, "GET /v1/t/query/free?event=concert", "accept: text/event-stream\r\n", b"");
    let mut answers = BufReader::new(events).lines().map(Result::unwrap).filter(|line| line.starts_with("data:"));
    assert!(answers.next().unwrap().contains('5'));
    fleet.run("call t hold concert 2");
    assert!(answers.next().unwrap().contains('3'));

    fleet.run("delete t --yes");
    until("it is known to be gone", || fleet.read_over_http(0, "t").status == 404);
}

#[test]
fn a_silent_node_makes_unknown_names_unavailable_and_blocks_new_ones() {
    let mut fleet = Fleet::start("abc");
    let create = |node: usize, more: &str| format!("create t@{} --backend kv{more}", fleet.address(node));
    let (first, second, skipping) = (create(2, ""), create(1, ""), create(1, " --skip-silent"));
    fleet.nodes.kill(2);
    until("the node is missed", || fleet.read_over_http(0, "t").status == 503);
    fleet.fail(4, "kv get t key --timeout-ms 500");
    assert!(fleet.fail(1, &second).contains("--skip-silent"));
    fleet.run(&skipping);

    // The other node makes the same mistake, without having heard of that cluster.
    fleet.nodes.kill(0);
    fleet.nodes.kill(1);
    fleet.start_node(2, "");
    fleet.run(&format!("{first} --skip-silent"));
    fleet.start_node(0, "");
    fleet.start_node(1, "");

    until("both are known", || fleet.read_over_http(0, "t").status == 409);
    let refusal = fleet.fail(1, "kv put t key value");
    assert!(refusal.contains(fleet.address(1)) && refusal.contains(fleet.address(2)), "{refusal}");
    fleet.run(&format!("kv put t@{} key value", fleet.address(1)));
    fleet.run(&format!("delete t@{} --yes", fleet.address(2)));
    until("one is left", || fleet.attempt("kv get t key").stdout == b"value");
}

#[test]
fn concurrent_creations_of_one_name_never_both_succeed() {
    let fleet = Fleet::start("abc");
    for name in ["t", "u", "v"] {
        let create = |node| {
            let mut command =
                fleet.nodes.command(&["create", &format!("{name}@{}", fleet.address(node)), "--backend", "kv"]);
            command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
        };
        let creations = [0, 1, 2].map(create).map(|mut creation| creation.wait().unwrap().success());
        assert!(creations.iter().filter(|has_succeeded| **has_succeeded).count() <= 1);
        fleet.run(&format!("create {name} --replicas 1 --backend kv --if-absent"));
    }
    assert_eq!(fleet.run("list").lines().count(), 3);
    assert!(fleet.fail(1, "create t --backend kv").contains("exists already"));
}
