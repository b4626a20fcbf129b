//! Tests replacing and revoking certificates while nodes are serving.

use std::fs;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use crate::harness::{MAX_WAIT, Nodes, runtime, until};
use crate::http::tls;
use crate::load::Load;

use rcgen::{CertificateParams, Issuer, KeyPair, SanType};
use serde_json::Value;
use tokio::runtime::Runtime;
use zraft::client::{Client, Kv, LightSession};
use zraft::transport::{Credentials, Endpoint, Protocol, TlsFiles};

/// Waits until a node has loaded new certificates this many times.
fn until_renewed(nodes: &Nodes, number: usize, times: usize) {
    until("the certificates are in use", || {
        nodes.log(number).matches("the certificates were replaced").count() >= times
    });
}

fn stem(nodes: &Nodes, number: usize) -> String {
    nodes.address(number).as_str().replace(':', "-")
}

/// Replaces a file atomically, as `zraft cert --replace` does.
fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).unwrap();
    fs::rename(&new, path).unwrap();
}

/// Follows the procedure in docs/reference/certificates.md, with revocation lists in use.
#[test]
fn the_ca_and_all_certificates_are_replaced_under_load_without_a_lost_request() {
    let mut nodes = Nodes::prepare(3);
    let (certs, new) = (nodes.certs(), nodes.folder().join("new"));
    let revoke = |nodes: &Nodes, name: &str| {
        nodes.run_ok(&["cert", "client", name]);
        nodes.run_ok(&["cert", "revoke", certs.join(format!("{name}.pem")).to_str().unwrap()]);
    };
    revoke(&nodes, "nobody");
    (0..3).for_each(|number| nodes.start_node_with(number, "crl = \"certs/crl.pem\""));
    nodes.create("kv", "kv", &[]);
    nodes.run_ok(&["cert", "ca", "--certs", new.to_str().unwrap()]);
    let new_ca = fs::read_to_string(new.join("ca.pem")).unwrap();
    let old_ca = fs::read_to_string(certs.join("ca.pem")).unwrap();
    // All nodes trust both CAs, and the new one issues certificates.
    replace(&certs.join("ca.pem"), &format!("{old_ca}{new_ca}"));
    replace(&certs.join("ca-key.pem"), &fs::read_to_string(new.join("ca-key.pem")).unwrap());
    (0..3).for_each(|number| until_renewed(&nodes, number, 1));
    nodes.run_ok(&["cert", "client", "admin", "--admin", "--replace"]);
    let load = Load::start(&nodes);
    for number in 0..3 {
        let cert = certs.join(format!("{}.pem", stem(&nodes, number)));
        let before = fs::read_to_string(&cert).unwrap();
        load.until_answered(200);
        nodes.run_ok(&["cert", "node", "--replace", nodes.address(number).as_str()]);
        assert_ne!(fs::read_to_string(&cert).unwrap(), before);
        until_renewed(&nodes, number, 2);
        load.until_answered(200);
        // New connections see the new certificate.
        nodes.run_ok(&["status", nodes.address(number).as_str()]);
    }
    revoke(&nodes, "eve");
    (0..3).for_each(|number| until_renewed(&nodes, number, 3));
    load.until_answered(200);
    // The old CA is no longer needed.
    replace(&certs.join("ca.pem"), &new_ca);
    (0..3).for_each(|number| until_renewed(&nodes, number, 4));
    load.until_answered(500);
    load.end(&nodes);
    nodes.until_equal("kv");
    nodes.run_err(4, &["status", "--as", "eve", nodes.address(0).as_str()]);
}

#[test]
fn after_a_ca_was_replaced_certificates_of_the_old_one_are_refused() {
    let nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let certs = nodes.certs();
    let (ca, other) = (certs.join("ca.pem"), nodes.folder().join("other"));
    let old_ca = fs::read_to_string(&ca).unwrap();
    let old_admin = Credentials::load(&TlsFiles::in_folder(&certs, "admin")).unwrap();
    // The new CA lives in its own directory until it replaces the old one.
    let of_other = ["--certs", other.to_str().unwrap()];
    nodes.run_ok(&[&["cert", "ca"], &of_other[..]].concat());
    nodes.run_ok(&[&["cert", "client", "admin", "--admin"], &of_other[..]].concat());
    let new_ca = fs::read_to_string(other.join("ca.pem")).unwrap();
    let load = Load::start(&nodes);
    // First the nodes trust both CAs, then they get new certificates. The load's clients trust only the old CA.
    replace(&ca, &format!("{old_ca}{new_ca}"));
    (0..3).for_each(|number| until_renewed(&nodes, number, 1));
    load.until_answered(500);
    load.end(&nodes);
    runtime().block_on(async {
        let client = Client::new(old_admin.clone()).unwrap();
        let kv = Kv::new(LightSession::new(client.clone(), nodes.peers("kv")));
        kv.put("a", "1").await.unwrap();
        for number in 0..3 {
            let address = nodes.address(number).as_str();
            nodes.run_ok(&[&["cert", "node", address], &of_other[..]].concat());
            for suffix in ["-key.pem", ".pem"] {
                let name = format!("{}{suffix}", stem(&nodes, number));
                replace(&certs.join(&name), &fs::read_to_string(other.join(&name)).unwrap());
            }
            until_renewed(&nodes, number, 2);
        }
        // Nodes still reach each other, and this client still has its connection.
        kv.put("a", "2").await.unwrap();
        replace(&ca, &new_ca);
        (0..3).for_each(|number| until_renewed(&nodes, number, 3));
        kv.get("a").await.expect_err("the old CA is not trusted");
        let new_admin = Credentials::load(&TlsFiles::in_folder(&other, "admin")).unwrap();
        client.renew(new_admin).unwrap();
        assert_eq!(kv.get("a").await.unwrap().unwrap().value, b"2");
    });
    let status = nodes.run_ok(&["status", "--certs", other.to_str().unwrap(), nodes.address(0).as_str()]);
    assert!(status.contains("kv@"), "{status}");
}

#[test]
fn a_revoked_certificate_is_refused_and_its_connections_are_closed() {
    let mut nodes = Nodes::prepare(1);
    let certs = nodes.certs();
    nodes.run_ok(&["cert", "client", "mallory"]);
    // The list exists before the node starts.
    nodes.run_ok(&["cert", "client", "nobody"]);
    nodes.run_ok(&["cert", "revoke", certs.join("nobody.pem").to_str().unwrap()]);
    nodes.start_node_with(0, "crl = \"certs/crl.pem\"");
    nodes.create("kv", "kv", &[]);
    let peer = nodes.peers("kv")[0].to_string();
    // The clients must run while the test blocks. One that misses the close gets a stateless reset, which has no reason.
    Runtime::new().unwrap().block_on(async {
        let kv = |name| {
            let credentials = Credentials::load(&TlsFiles::in_folder(&certs, name)).unwrap();
            Kv::new(LightSession::new(Client::new(credentials).unwrap(), nodes.peers("kv")))
        };
        let (alice, mallory, nobody) = (kv("alice"), kv("mallory"), kv("nobody"));
        nobody.put("a", "1").await.expect_err("it is revoked");
        alice.put("a", "1").await.unwrap();
        mallory.put("a", "2").await.unwrap();
        nodes.run_ok(&["cert", "revoke", certs.join("mallory.pem").to_str().unwrap()]);
        until_renewed(&nodes, 0, 1);
        let refused = tokio::time::timeout(MAX_WAIT, mallory.put("a", "3")).await.unwrap();
        let refused = refused.expect_err("it is revoked").to_string();
        assert!(refused.contains("not trusted") || refused.contains("revoked"), "{refused}");
        kv("mallory").get("a").await.expect_err("it is revoked");
        kv("nobody").get("a").await.expect_err("the longer list still has it");
        assert_eq!(alice.get("a").await.unwrap().unwrap().value, b"2");
    });
    nodes.until_logged(0, "the certificate was revoked");
    let foreign = nodes.folder().join("foreign");
    let of_foreign = ["--certs", foreign.to_str().unwrap()];
    nodes.run_ok(&[&["cert", "ca"], &of_foreign[..]].concat());
    nodes.run_ok(&[&["cert", "client", "eve"], &of_foreign[..]].concat());
    let refused = nodes.run_err(2, &["cert", "revoke", foreign.join("eve.pem").to_str().unwrap()]);
    assert!(refused.contains("another CA"), "{refused}");
    nodes.run_ok(&["kv", "get", &peer, "a"]);
}

#[test]
fn a_node_without_the_setting_finds_the_revocation_list_beside_its_ca() {
    let nodes = Nodes::start(1);
    let address = nodes.address(0).to_string();
    nodes.run_ok(&["cert", "client", "mallory", "--admin"]);
    let status = ["status", "--as", "mallory", &address];
    nodes.run_ok(&status);

    nodes.run_ok(&["cert", "revoke", "mallory"]);
    until_renewed(&nodes, 0, 1);
    nodes.run_err(4, &status);
    nodes.until_logged(0, "the certificate was revoked");

    fs::write(nodes.certs().join("crl.pem"), "damaged").unwrap();
    nodes.until_logged(0, "it holds no revocation list");
    assert!(nodes.run_err(2, &["status", &address]).contains("it holds no revocation list"));

    fs::write(nodes.certs().join("crl.pem"), "").unwrap();
    assert!(!nodes.zraft(&["cert", "crl"]).status.success(), "a new list would lack the revocation");
}

#[test]
fn certificates_that_do_not_fit_together_leave_the_present_ones_in_use() {
    let nodes = Nodes::start(1);
    let key = nodes.certs().join(format!("{}-key.pem", stem(&nodes, 0)));
    let own = fs::read_to_string(&key).unwrap();
    replace(&key, &fs::read_to_string(nodes.certs().join("alice-key.pem")).unwrap());
    until("the node complains", || nodes.log(0).contains("the certificates on disk cannot be used"));
    let warns = || nodes.run_ok(&["status", nodes.address(0).as_str()]).contains("on disk cannot be used");
    until("the status warns", warns);
    replace(&key, &own);
    until("the warning ends", || !warns());
    nodes.run_ok(&["cert", "node", "--replace", nodes.address(0).as_str()]);
    until_renewed(&nodes, 0, 1);
    nodes.run_ok(&["status", nodes.address(0).as_str()]);
}

#[test]
fn a_certificate_that_others_would_refuse_leaves_the_present_one_in_use() {
    let nodes = Nodes::start(1);
    let node = nodes.address(0).as_str();
    let foreign = nodes.folder().join("foreign");
    nodes.run_ok(&["cert", "ca", "--certs", foreign.to_str().unwrap()]);
    nodes.run_ok(&["cert", "node", node, "--certs", foreign.to_str().unwrap()]);
    for suffix in ["-key.pem", ".pem"] {
        let name = format!("{}{suffix}", stem(&nodes, 0));
        replace(&nodes.certs().join(&name), &fs::read_to_string(foreign.join(&name)).unwrap());
    }
    until("the status warns", || nodes.run_ok(&["status", node]).contains("others would refuse the new certificate"));
}

#[test]
fn a_renewal_keeps_names_and_warns_of_what_it_loses() {
    let nodes = Nodes::prepare(1);
    let renew = ["cert", "node", "--replace", nodes.address(0).as_str()];
    let names = |flags: &[&str]| nodes.run_ok(&[&renew, flags].concat()).lines().last().unwrap().to_owned();
    names(&["--host", "db.example", "--host", "::1", "--host", "10.8.0.1"]);
    assert_eq!(names(&[]), "names: 127.0.0.1, 10.8.0.1, ::1, db.example");
    names(&["--host", "new", "--drop-host", "DB.example", "--drop-host", "0::1"]);
    assert_eq!(names(&[]), "names: 127.0.0.1, 10.8.0.1, new");

    replace(&nodes.certs().join(format!("{}.pem", stem(&nodes, 0))), "damaged");
    assert!(nodes.run_err(0, &renew).contains("has only the names"));
    assert_eq!(nodes.run_err(0, &["cert", "client", "admin", "--replace", "--admin"]), "");
    assert!(nodes.run_err(0, &["cert", "client", "admin", "--replace"]).contains("was an administrator"));
    assert!(nodes.run_err(2, &["cert", "client", "ca", "--replace"]).contains("belongs to a CA"));
}

#[test]
fn a_health_check_as_the_node_uses_the_files_that_its_environment_names() {
    let nodes = Nodes::start(1);
    let TlsFiles { ca, cert, key, .. } = TlsFiles::in_folder(&nodes.certs(), &stem(&nodes, 0));
    for (name, code) in [("node", 0), ("misspelled", 2)] {
        let mut check = nodes.command(&["health", nodes.address(0).as_str(), "--as", name, "--timeout-ms", "20000"]);
        check.envs([("ZRAFT_CA", &ca), ("ZRAFT_CERT", &cert), ("ZRAFT_KEY", &key)]);
        assert_eq!(check.output().unwrap().status.code(), Some(code));
    }
}

/// Writes a client's certificate of a year, of which this much is left.
fn issue_expiring(nodes: &Nodes, name: &str, left: Duration) {
    let read = |file: &str| fs::read_to_string(nodes.certs().join(file)).unwrap();
    let ca = Issuer::from_ca_cert_pem(&read("ca.pem"), KeyPair::from_pem(&read("ca-key.pem")).unwrap()).unwrap();
    let mut params = CertificateParams::default();
    params.subject_alt_names.push(SanType::URI(format!("zraft://client/{name}").try_into().unwrap()));
    params.not_before = (SystemTime::now() - Duration::from_secs(365 * 86_400)).into();
    params.not_after = (SystemTime::now() + left).into();

    let key = KeyPair::generate().unwrap();
    fs::write(nodes.certs().join(format!("{name}-key.pem")), key.serialize_pem()).unwrap();
    fs::write(nodes.certs().join(format!("{name}.pem")), params.signed_by(&key, &ca).unwrap().pem()).unwrap();
}

const PROBE: &[u8] = b"HEAD /livez HTTP/1.1\r\nhost: any.example\r\n\r\n";

fn start_with_https() -> Nodes {
    let mut nodes = Nodes::prepare(1);
    let settings = format!("http_addr = '{}'\nhttp_tls = 'on'", nodes.address(0));
    nodes.start_node_with(0, &settings);
    nodes
}

#[test]
fn a_node_names_its_expiring_clients_to_administrators_until_they_renew() {
    let nodes = start_with_https();
    let status = |name: &str| nodes.run_ok(&["status", nodes.address(0).as_str(), "--json", "--as", name]);
    for name in ["quinn", "hattie"] {
        issue_expiring(&nodes, name, Duration::from_secs(2 * 86_400));
    }
    status("quinn");
    let mut hattie = tls(&nodes, &nodes.certs(), Some("hattie"));
    hattie.write_all(PROBE).unwrap();
    assert!(hattie.read(&mut [0; 4096]).unwrap() > 0);

    let named = status("admin");
    assert!(named.contains("`zraft cert client quinn --replace`") && named.contains("client/hattie"), "{named}");
    let named: Value = serde_json::from_str(&named).unwrap();
    let date = |key: &str| named[key].as_u64().unwrap();
    assert!(date("client_certificate_expires_ms") < date("certificate_expires_ms"));
    assert!(date("certificate_expires_ms") < date("ca_expires_ms"));

    nodes.run_ok(&["cert", "client", "quinn", "--replace"]);
    assert!(!status("quinn").contains("hattie"));
    // The old certificate counts until the node has seen the end of its last connection.
    until("only the other client is named", || !status("admin").contains("quinn"));
    assert!(status("admin").contains("hattie"));
}

#[test]
#[ignore = "long: waits for a certificate to expire"]
fn connections_close_when_their_certificate_ends() {
    let nodes = start_with_https();
    issue_expiring(&nodes, "ann", Duration::from_secs(15));
    let mut https = tls(&nodes, &nodes.certs(), Some("ann"));
    https.write_all(PROBE).unwrap();
    assert!(https.read(&mut [0; 4096]).unwrap() > 0);

    runtime().block_on(async {
        let endpoint =
            Endpoint::client(Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "ann")).unwrap()).unwrap();
        let connection = endpoint.connect(nodes.address(0), Protocol::Client).await.unwrap();
        let lost = tokio::time::timeout(MAX_WAIT, connection.closed()).await.unwrap().to_string();
        assert!(lost.contains("expired"), "{lost}");
    });
    // This is less than the timeout of an idle connection.
    https.sock.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    assert_eq!(https.read(&mut [0]).unwrap(), 0);
}

/// Two nodes of a fleet, of which only the first has the list `crl.pem`. The second reads `own.pem`, which revokes nothing.
fn start_with_a_missed_list() -> Nodes {
    let mut nodes = Nodes::prepare(2);
    nodes.run_ok(&["cert", "crl"]);
    hand_out_list(&nodes);
    nodes.run_ok(&["cert", "client", "mallory"]);
    nodes.run_ok(&["cert", "revoke", nodes.certs().join("mallory.pem").to_str().unwrap()]);

    let seeds = format!("seed_nodes = ['{}', '{}']", nodes.address(0), nodes.address(1));
    for (number, list) in ["crl.pem", "own.pem"].into_iter().enumerate() {
        nodes.start_node_with(number, &format!("crl = 'certs/{list}'\n{seeds}"));
    }
    nodes
}

fn hand_out_list(nodes: &Nodes) {
    replace(&nodes.certs().join("own.pem"), &fs::read_to_string(nodes.certs().join("crl.pem")).unwrap());
}

#[test]
fn the_list_of_nodes_shows_one_that_has_missed_a_revocation() {
    let nodes = start_with_a_missed_list();
    let list = || nodes.zraft(&["nodes", "--nodes", nodes.address(0).as_str()]);
    let missed = format!("the revocation lists differ (0 revoked at {}; 1 revoked at", nodes.address(1));
    until("the command warns", || String::from_utf8_lossy(&list().stderr).contains(&missed));

    hand_out_list(&nodes);
    until("both have the list", || {
        let listed = list();
        String::from_utf8_lossy(&listed.stdout).lines().filter(|line| line.ends_with(" 1")).count() == 2
            && !String::from_utf8_lossy(&listed.stderr).contains("differ")
    });
}

#[test]
#[ignore = "long: waits for the time that a rollout may take"]
fn a_node_warns_of_another_that_has_missed_a_revocation() {
    let nodes = start_with_a_missed_list();
    let warning = format!("the revocation list of {} differs", nodes.address(1));
    let deadline = Instant::now() + Duration::from_secs(140) + MAX_WAIT;
    while !nodes.log(0).contains(&warning) {
        assert!(Instant::now() < deadline, "there is no warning");
        std::thread::sleep(Duration::from_secs(1));
    }

    let warns = || nodes.run_ok(&["status", nodes.address(0).as_str()]).contains(&warning);
    until("the status warns", warns);
    hand_out_list(&nodes);
    until("the warning ends", || !warns());
}
