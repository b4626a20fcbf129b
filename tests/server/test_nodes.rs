//! Nodes inside an application's process, and bare names on such nodes, which form no fleet.

use std::net::UdpSocket;
use std::process::Command;

use zraft::node::{ConfigError, Node, StartError};
use zraft::testing::TestNodes;
use zraft::{ErrorKind, Result, ServiceApi, bundled};

/// Runs `zraft` with these words in the directory of certificates, checks its exit code, and returns its output.
fn run(nodes: &TestNodes, code: i32, line: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_zraft"));
    let output = command.args(line.split(' ')).envs(nodes.env()).current_dir(nodes.certs()).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "zraft {line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn a_stopped_node_keeps_its_port_and_its_state() -> Result<()> {
    let nodes = TestNodes::start(1).await?;
    let seats = nodes.connect().await?.create::<ServiceApi>("seats", bundled::SEATS).await?;
    run(&nodes, 0, "call seats set-capacity gala 7");
    // This takes a snapshot, so the service has a database that the stopped node must have closed.
    run(&nodes, 0, "erase seats --yes");

    nodes.stop(0).await;
    nodes.stop(0).await;
    assert!(UdpSocket::bind(nodes.addresses()[0].as_str()).is_err());
    run(&nodes, 4, "health --wait=1ms");

    // The second restart is that of a running node.
    for _ in 0..2 {
        nodes.restart(0).await?;
        let free: u32 = seats.query("free", ("gala",)).await?;
        assert_eq!(free, 7);
    }
    assert_eq!(nodes.leader("seats").await?, 0);
    Ok(())
}

#[tokio::test]
async fn a_panic_stops_the_nodes_and_deletes_their_files() -> Result<()> {
    let nodes = TestNodes::start(1).await?;
    let zraft = nodes.connect().await?;
    let address = nodes.addresses()[0].clone();
    let dir = nodes.certs().parent().unwrap().to_owned();
    zraft.client().status(&address).await?;

    let test = tokio::spawn(async move { panic!("a test fails with {nodes:?}") });
    assert!(test.await.unwrap_err().is_panic());
    assert!(zraft.client().status(&address).await.is_err());
    assert!(!dir.exists());
    Ok(())
}

#[tokio::test]
async fn mistakes_are_errors() -> Result<()> {
    assert_eq!(TestNodes::start(0).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    let nodes = TestNodes::start(1).await?;
    assert_eq!(nodes.restart(1).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    assert_eq!(nodes.leader("absent").await.unwrap_err().kind(), ErrorKind::NotFound);

    let started = Node::start_from_file(nodes.certs().join("absent.toml"));
    assert!(matches!(started, Err(StartError::Config(ConfigError::Read { .. }))));
    Ok(())
}

#[tokio::test]
async fn commands_take_bare_names_without_a_fleet() -> Result<()> {
    let nodes = TestNodes::start(3).await?;
    assert!(run(&nodes, 0, "health --wait").ends_with(" are ready\n"));
    assert!(run(&nodes, 0, "create app --backend kv").contains("with 3 peers"));
    run(&nodes, 1, "create app --backend kv");
    run(&nodes, 0, "create app --backend kv --if-absent");
    run(&nodes, 0, "health --wait app --ready");
    run(&nodes, 0, "kv put app greeting hello");
    assert_eq!(run(&nodes, 0, "status app --json").lines().count(), 3);

    std::fs::create_dir(nodes.certs().join("backups"))?;
    run(&nodes, 0, "backup app backups/app.backup");
    run(&nodes, 0, "delete app --yes");
    run(&nodes, 5, "status app");
    assert!(run(&nodes, 4, "kv get app greeting --json").contains("there is no cluster 'app'"));

    assert!(run(&nodes, 0, "restore backups").contains("zraft outbound NAME --resume"));
    assert_eq!(run(&nodes, 0, "kv get app greeting"), "hello");
    Ok(())
}
