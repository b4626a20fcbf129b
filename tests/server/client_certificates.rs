//! Clients and commands whose certificates expire or are renewed, or whose nodes are revoked.

use std::fs;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, SanType};
use serde_json::Value;
use zraft::client::{Client, Kv, LightSession};
use zraft::transport::{Credentials, TlsFiles};
use zraft::{KvApi, Zraft};
use zraft_test_support::launch::save_certificate;

use crate::harness::{MAX_WAIT, Nodes, runtime};
use crate::load::patient;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Issues a certificate of one year that ends at this time. `zraft cert` only counts days from now.
fn issue(nodes: &Nodes, role: &str, name: &str, end: SystemTime) {
    let read = |file| fs::read_to_string(nodes.certs().join(file)).unwrap();
    let ca = Issuer::from_ca_cert_pem(&read("ca.pem"), KeyPair::from_pem(&read("ca-key.pem")).unwrap()).unwrap();

    let mut params = CertificateParams::default();
    params.not_before = (end - 365 * DAY).into();
    params.not_after = end.into();
    params.subject_alt_names = vec![SanType::URI(format!("zraft://{role}/{name}").try_into().unwrap())];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;

    let key = KeyPair::generate().unwrap();
    save_certificate(&nodes.certs(), name, &params.signed_by(&key, &ca).unwrap().pem(), &key.serialize_pem());
}

/// Runs the command that a message has in backticks.
fn follow_advice(nodes: &Nodes, message: &str) {
    let command = message.split('`').nth(1).and_then(|command| command.strip_prefix("zraft ")).expect(message);
    nodes.run_ok(&Vec::from_iter(command.split(' ')));
}

fn load(nodes: &Nodes, name: &str) -> Credentials {
    Credentials::load(&TlsFiles::in_folder(&nodes.certs(), name)).unwrap()
}

#[test]
fn no_write_fails_and_no_session_ends_when_the_files_are_renewed_in_time() {
    let mut nodes = Nodes::prepare(1);
    let node = nodes.address(0).clone();
    nodes.start_node_with(0, &format!("tunnel_listen = '{node}'"));
    nodes.create("kv", "kv", &[]);
    let end = SystemTime::now() + Duration::from_secs(8);
    issue(&nodes, "client", "alice", end);

    runtime().block_on(async {
        let direct = Client::new(load(&nodes, "alice")).unwrap();
        let tunneled = Client::with_tunnel(load(&nodes, "alice"), node.clone()).unwrap();
        let mut writers = Vec::new();
        for client in [direct, tunneled] {
            let plain = Kv::new(LightSession::with_options(client.clone(), nodes.peers("kv"), patient()));
            let zraft = Zraft::new(client, node.clone().into()).with_timeout(MAX_WAIT);
            let session = zraft.cluster::<KvApi>("kv").await.unwrap().session(MAX_WAIT).await.unwrap();
            writers.push((plain, session));
        }

        issue(&nodes, "client", "alice", end + 300 * DAY);
        // The node takes a moment to close the connections of the old certificate.
        while SystemTime::now() < end + Duration::from_secs(2) {
            for (plain, session) in &writers {
                let (plain, in_session) = tokio::join!(plain.put("a", "1"), session.put_ephemeral("b", "2"));
                plain.unwrap();
                in_session.unwrap();
            }
        }
    });
}

#[test]
fn a_command_warns_once_before_the_expiry_and_its_advice_works() {
    let nodes = Nodes::start(1);
    let status = ["status", "--json", nodes.address(0).as_str()];
    issue(&nodes, "admin", "admin", SystemTime::now() + 2 * DAY);

    let output = nodes.zraft(&status);
    assert!(output.status.success());
    serde_json::from_slice::<Value>(&output.stdout).unwrap();
    let warning = String::from_utf8(output.stderr).unwrap();
    assert!(warning.starts_with("warning: ") && warning.contains("expir"), "{warning}");
    assert_eq!(warning.lines().count(), 1, "{warning}");

    follow_advice(&nodes, &warning);
    assert_eq!(nodes.run_err(0, &status), "");
    assert!(load(&nodes, "admin").identity().unwrap().is_admin());
}

#[test]
fn the_advice_for_an_expired_or_missing_certificate_works_and_keeps_the_role() {
    let nodes = Nodes::prepare(1);
    let refusal = |name: &str| nodes.run_err(2, &["status", "--as", name, nodes.address(0).as_str()]);
    for (role, name) in [("admin", "root"), ("client", "alice")] {
        issue(&nodes, role, name, SystemTime::now() - DAY);
        follow_advice(&nodes, &refusal(name));
        assert_eq!(load(&nodes, name).identity().unwrap().to_string(), format!("zraft://{role}/{name}"));
    }

    for file in ["admin.pem", "admin-key.pem"] {
        fs::remove_file(nodes.certs().join(file)).unwrap();
    }
    follow_advice(&nodes, &refusal("admin"));
    assert!(load(&nodes, "admin").identity().unwrap().is_admin());
}

#[test]
fn a_command_refuses_a_revoked_node() {
    let nodes = Nodes::start(1);
    let node = nodes.address(0).as_str();
    nodes.run_ok(&["status", node]);

    let cert = nodes.certs().join(format!("{}.pem", node.replace(':', "-")));
    nodes.run_ok(&["cert", "revoke", cert.to_str().unwrap()]);
    let output = nodes.zraft(&["status", node]);
    let complaint = String::from_utf8(output.stderr).unwrap();
    assert!(
        !output.status.success() && complaint.contains("is not trusted") && complaint.contains("revoked"),
        "{complaint}"
    );
}
