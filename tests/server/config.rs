//! Tests how a node's settings are read from a file, the environment and flags, and checked without starting the node.

use std::path::Path;
use std::process::Command;

use crate::harness::Nodes;

#[test]
fn a_configuration_is_checked_with_flags_before_the_environment_and_that_before_the_file() {
    let nodes = Nodes::start(1);
    let config = nodes.folder().join("node-0.toml").display().to_string();
    let checked = nodes.run_ok(&["config", "check", &config]);
    assert!(checked.contains(nodes.address(0).as_str()) && checked.contains("election_timeout_ms = 500"), "{checked}");
    let check = |flags: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_zraft"))
            .args(["config", "check", &config])
            .args(flags)
            .env("ZRAFT_ELECTION_TIMEOUT_MS", "700")
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(check(&[]).contains("election_timeout_ms = 700"));
    assert!(check(&["--election-timeout-ms", "900"]).contains("election_timeout_ms = 900"));
    // The certificates are checked too.
    let refused = nodes.run_err(2, &["config", "check", &config, "--key", "none.pem"]);
    assert!(refused.contains("none.pem"), "{refused}");
    let text = std::fs::read_to_string(&config).unwrap().replace("guest_threads", "guest_thread");
    let wrong = nodes.folder().join("wrong.toml");
    std::fs::write(&wrong, text).unwrap();
    let refused = nodes.run_err(2, &["config", "check", &wrong.display().to_string()]);
    assert!(refused.contains("did you mean 'guest_threads'?"), "{refused}");
    assert!(nodes.run_ok(&["config", "example"]).contains("election_timeout_ms = 500"));
}

#[test]
fn files_and_variables_are_read_as_people_save_them() {
    let nodes = Nodes::start(1);
    let saved_in_utf16 = |from: &Path, name: &str| {
        let text = std::fs::read_to_string(from).unwrap().replace('\n', "\r\n");
        let path = nodes.folder().join(name);
        std::fs::write(
            &path,
            ["\u{feff}", &text].concat().encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
        )
        .unwrap();
        path.display().to_string()
    };
    let config = saved_in_utf16(&nodes.folder().join("node-0.toml"), "saved.toml");
    let ca = saved_in_utf16(&nodes.certs().join("ca.pem"), "saved.pem");
    let output = Command::new(env!("CARGO_BIN_EXE_zraft"))
        .args(["config", "check", &config, "--ca", &ca])
        .envs([("ZRAFT_ELECTION_TIMEOUT_MS", "0.7s"), ("ZRAFT_CRL", ""), ("ZRAFT_LISTEN", "")])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains("election_timeout_ms = 700"));
}

#[test]
fn what_a_start_would_refuse_is_refused_by_the_check() {
    let mut nodes = Nodes::start(2);
    let config = |number: usize| nodes.folder().join(format!("node-{number}.toml")).display().to_string();
    let (first, others_data) = (config(0), nodes.data(1).display().to_string());
    assert!(nodes.run_ok(&["config", "check", &first]).contains("the node runs now"));
    for (flag, value, reason) in [
        ("--log-dir", others_data.as_str(), "belongs to node"),
        ("--log-dir", "/dev/null/data", "/dev/null/data"),
        // An address reserved for documentation (RFC 5737), which no machine has.
        ("--listen", "192.0.2.1:7400", "192.0.2.1:7400"),
        ("--node", "127.0.0.1:1", "the certificate is for"),
    ] {
        let refused = nodes.run_err(2, &["config", "check", &first, flag, value]);
        assert!(refused.contains(reason), "{flag} {value}: {refused}");
    }
    // A company's intermediate CA issued the certificate, but the intermediate certificate is missing from the chain.
    let company = nodes.folder().join("company");
    std::fs::create_dir(&company).unwrap();
    for (name, pem) in [
        ("root.pem", include_str!("../../src/transport/tests/company/root.pem")),
        ("ca.pem", include_str!("../../src/transport/tests/company/intermediate.pem")),
        ("ca-key.pem", include_str!("../../src/transport/tests/company/intermediate-key.pem")),
    ] {
        std::fs::write(company.join(name), pem).unwrap();
    }
    let address = nodes.address(0).as_str();
    let path = |name: &str| company.join(name).display().to_string();
    nodes.run_ok(&["cert", "node", address, "--certs", company.to_str().unwrap()]);
    let stem = address.replace(':', "-");
    let (ca, cert, key) = (path("root.pem"), path(&format!("{stem}.pem")), path(&format!("{stem}-key.pem")));
    let refused = nodes.run_err(2, &["config", "check", &first, "--ca", &ca, "--cert", &cert, "--key", &key]);
    assert!(refused.contains("an intermediate certificate is missing"), "{refused}");
    // The port belongs to another node, and this node is not running.
    let taken = nodes.address(1).to_string();
    nodes.kill(0);
    assert!(nodes.run_err(2, &["config", "check", &first, "--listen", &taken]).contains("cannot listen"));
    assert!(!nodes.run_ok(&["config", "check", &first]).contains("the node runs now"));
}

#[test]
#[cfg(target_os = "linux")]
fn a_node_starts_with_the_options_of_its_allocator_in_its_environment() {
    let nodes = Nodes::start(1);
    let environment = std::fs::read(format!("/proc/{}/environ", nodes.process_id(0))).unwrap();
    let variables: Vec<&[u8]> = environment.split(|byte| *byte == 0).collect();
    for option in ["MIMALLOC_PURGE_DELAY=10000", "MIMALLOC_ARENA_PURGE_MULT=1", "MIMALLOC_ALLOW_THP=0"] {
        assert!(variables.contains(&option.as_bytes()), "{option}");
    }
}

#[test]
fn a_node_with_too_little_address_space_does_not_start_and_names_enough() {
    let mut nodes = Nodes::start(1);
    nodes.kill(0);
    let limited = |kib: &str| format!("ulimit -v {kib} && exec \"$@\"");
    let mut command = Command::new("sh");
    command.args(["-c", &limited("8000000"), "sh", "timeout", "30", env!("CARGO_BIN_EXE_zraft"), "serve", "--config"]);
    let refused = command.arg(nodes.folder().join("node-0.toml")).output().unwrap();
    let complaint = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && complaint.contains("limited to 8000000 KiB"), "{complaint}");

    let enough = complaint.split("to at least ").nth(1).and_then(|rest| rest.split(' ').next()).unwrap();
    nodes.start_node_under(&["sh", "-c", &limited(enough), "sh"], 0, "");
    nodes.create("kv", "kv", &[]);
    let peer = nodes.peers("kv")[0].to_string();
    nodes.run_ok(&["kv", "put", &peer, "a", "1"]);
    assert_eq!(nodes.run_ok(&["kv", "get", &peer, "a"]), "1");
}

#[test]
fn local_http_listens_if_its_port_is_free_and_the_node_starts_either_way() {
    let mut nodes = Nodes::prepare(2);
    nodes.set_variables(&[("ZRAFT_LOCAL_HTTP", "true")]);
    let _taken = std::net::TcpListener::bind(nodes.address(1).as_str()).unwrap();
    for number in 0..2 {
        nodes.start_node(number);
        nodes.run_ok(&["status", nodes.address(number).as_str()]);
    }
    std::net::TcpStream::connect(nodes.address(0).as_str()).unwrap();
    nodes.until_logged(1, "serves no HTTP");
}

#[test]
fn a_comment_in_a_secret_file_gets_a_warning_that_does_not_quote_it() {
    let mut nodes = Nodes::prepare(1);
    std::fs::write(nodes.folder().join("github.secret"), "#hunter2-hunter2\nthe-real-secret\n").unwrap();
    nodes.start_node_with(0, "[webhooks.github]\nscheme = 'github'\nsecret_file = 'github.secret'\nclusters = ['*']");
    let warning = "github.secret: lines that begin with '#' are ignored";

    let checked = nodes.run_err(0, &["config", "check", &nodes.folder().join("node-0.toml").display().to_string()]);
    assert!(checked.contains(warning) && !checked.contains("hunter2"), "{checked}");
    nodes.until_logged(0, warning);
}

/// The packaged unit restarts a node after any exit code but 2.
#[test]
#[ignore = "needs user namespaces"]
fn a_node_without_a_network_exits_so_that_it_is_restarted() {
    let nodes = Nodes::prepare(0);
    nodes.run_ok(&["cert", "issuer"]);

    for (flags, code, reason) in [
        ("--seed-nodes 192.0.2.1:7400", 1, "192.0.2.1:7400: Network is unreachable"),
        ("--seed-nodes seed.invalid:7400", 1, "seed.invalid:7400: failed to lookup"),
        ("--node 192.0.2.2:7400 --listen own.invalid:7400", 1, "failed to lookup"),
        ("--node 192.0.2.2:7400 --http-addr own.invalid:7400", 1, "failed to lookup"),
        ("--node 192.0.2.2:7400 --listen no-port", 2, "'listen' cannot be"),
        ("--node 192.0.2.2:7400 --listen :7400", 2, "write it as host:port"),
        ("--node 192.0.2.2:7400 --http-addr http://0.0.0.0:80", 2, "write it as host:port"),
        ("", 2, "'node' is not set"),
    ] {
        let output = Command::new("unshare")
            .args(["--user", "--map-root-user", "--net", env!("CARGO_BIN_EXE_zraft")])
            .args(["serve", "--log-dir", "data", "--issuer", "certs/issuer.pem"])
            .args(flags.split_whitespace())
            .current_dir(nodes.folder())
            .output()
            .unwrap();
        let message = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{flags}: {message}");
        assert!(message.contains(reason), "{flags}: {message}");
    }
}
