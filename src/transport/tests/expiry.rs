//! Warnings before certificates, CAs and revocation lists expire, and the end of connections when they do.

use rcgen::{CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair};

use super::*;
use crate::transport::quic::keyring::MAX_OVERDUE_CHECKS;

fn in_days(days: u64) -> SystemTime {
    SystemTime::now() + Duration::from_secs(days * 24 * 3600)
}

fn lasting(name: &str, days: u32) -> CertificateAuthority {
    CertificateAuthority::create_for_issuers(name, days).unwrap()
}

fn trusting(cas: &[&CertificateAuthority], chain: &str, key: &str) -> Credentials {
    let cas: String = cas.iter().map(|ca| ca.pem().cert_pem.as_str()).collect();
    Credentials::from_pem(cas.as_bytes(), chain.as_bytes(), key.as_bytes()).unwrap()
}

/// Asserts that there is no warning the day before, and then a single one about `subject`, with only this command.
#[track_caller]
fn assert_warns_from(credentials: &Credentials, day: u64, subject: &str, command: &str) {
    assert_eq!(credentials.warnings(in_days(day - 1)), Vec::<String>::new());
    let warnings = credentials.warnings(in_days(day));
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].starts_with(subject), "{warnings:?}");
    assert_eq!(Vec::from_iter(warnings[0].split('`').skip(1).step_by(2)), [command]);
}

#[test]
fn each_role_is_warned_with_its_own_command() {
    let ca = lasting("root", 3650);
    let node = credentials(&ca, &ca.issue_node(&"h:7400".parse().unwrap(), &[], 365).unwrap());
    assert_warns_from(&node, 335, "the certificate of zraft://node/h:7400 expires", "zraft cert node h:7400 --replace");
    let admin = credentials(&ca, &ca.issue_admin("ann", 365).unwrap());
    assert_warns_from(&admin, 335, "the certificate of zraft://admin/ann", "zraft cert client ann --admin --replace");
    let short_lived = credentials(&ca, &ca.issue_client("bob", 9).unwrap());
    assert_warns_from(&short_lived, 6, "the certificate of zraft://client/bob", "zraft cert client bob --replace");

    let expired = admin.warnings(in_days(366));
    assert!(expired.len() == 1 && expired[0].contains("has expired, on 2"), "{expired:?}");
}

#[test]
fn a_ca_is_replaced_first_and_then_what_depends_on_it() {
    for (new_name, days, ca_day, own_day) in [("new", 1000, 820, 940), ("old", 90, 60, 75)] {
        let (old, new) = (lasting("old", days), lasting(new_name, 3650));
        let Issued { cert_pem, key_pem } = old.issue_client("ann", 2000).unwrap();

        let before = trusting(&[&old], &cert_pem, &key_pem);
        assert_warns_from(&before, ca_day, "the CA CN=old", "zraft cert ca --replace");
        assert_eq!(before.warnings(in_days(own_day)).len(), 1, "a new certificate would not help yet");
        assert_eq!(before.expires_ms(), Some(before.ca_expires_ms()));

        let after = trusting(&[&new, &old], &cert_pem, &key_pem);
        assert_warns_from(&after, own_day, "the earlier CA CN=old", "zraft cert client ann --replace");
        assert_eq!(after.expires_ms(), before.expires_ms());
        assert!(after.ca_expires_ms() > before.ca_expires_ms());

        let Issued { cert_pem, key_pem } = new.issue_client("ann", 2000).unwrap();
        assert!(trusting(&[&new, &old], &cert_pem, &key_pem).warnings(in_days(1001)).is_empty());
    }
}

#[test]
fn an_issuer_is_named_if_it_ends_first() {
    let ca = lasting("root", 3650);
    let issuer = ca.issue_node_issuer("first", &[], 200).unwrap();
    let signer = CertificateAuthority::load(&issuer.cert_pem, &issuer.key_pem).unwrap();
    let Issued { cert_pem, key_pem } = signer.issue_node(&"h:7400".parse().unwrap(), &[], 365).unwrap();
    let node = trusting(&[&ca], &format!("{cert_pem}{}", issuer.cert_pem), &key_pem);
    assert_warns_from(&node, 170, "the issuer CN=first", "zraft cert issuer --replace");
}

#[test]
fn the_newest_revocation_list_of_a_ca_is_announced_before_its_next_update() {
    let (ca, directory) = (lasting("root", 3650), tempfile::tempdir().unwrap());
    let key = KeyPair::from_pem(&ca.pem().key_pem).unwrap();
    let signer = Issuer::from_ca_cert_pem(&ca.pem().cert_pem, key).unwrap();
    let list = |days: u64| {
        let params = CertificateRevocationListParams {
            this_update: SystemTime::now().into(),
            next_update: in_days(days).into(),
            crl_number: days.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&signer).unwrap().pem().unwrap()
    };
    let files = write_files(directory.path(), &ca, &ca.issue_client("ann", 2000).unwrap());
    std::fs::write(directory.path().join("crl.pem"), [list(10), list(200)].concat()).unwrap();

    let loaded = Credentials::load(&files).unwrap();
    assert_warns_from(&loaded, 170, "the revocation list of CN=root expires", "zraft cert crl");
    assert!(loaded.warnings(in_days(201)).concat().contains("has expired"));
}

/// A node on a port of its own, whose certificate lasts this long.
fn node_for_days(ca: &CertificateAuthority, days: u32) -> (Endpoint, NodeAddr) {
    let (endpoint, addr) = node(ca);
    endpoint.renew(credentials(ca, &ca.issue_node(&addr, &[], days).unwrap())).unwrap();
    (endpoint, addr)
}

/// The end of a new connection at the `server`, and the other one.
async fn connect(from: &Endpoint, server: &Endpoint, addr: &NodeAddr, protocol: Protocol) -> (Connection, Connection) {
    let (dialed, accepted) = within(async { tokio::join!(from.connect(addr, protocol), server.accept()) }).await;
    (accepted.unwrap().connection, dialed.unwrap())
}

#[tokio::test]
async fn a_client_is_named_and_then_disconnected_when_its_certificate_ends() {
    let ca = lasting("root", 3650);
    let ((server, addr), ann) = (node_for_days(&ca, 100), client(&ca));
    let (accepted, _dialed) = connect(&ann, &server, &addr, Protocol::Client).await;
    assert!(server.credentials().client_warnings(in_days(0)).is_empty());
    assert!(server.credentials().client_warnings(in_days(1)).concat().contains("`zraft cert client ann --replace`"));

    server.close_expired(in_days(0)).await;
    server.close_expired(in_days(101)).await;
    assert!(!accepted.is_closed(), "a clock by which the node has expired too is not believed");
    server.close_expired(in_days(2)).await;
    assert!(accepted.is_closed());
}

#[tokio::test]
async fn a_link_outlasts_its_certificate_only_if_the_node_has_a_new_one() {
    let ca = lasting("root", 3650);
    let ((server, addr), (renewed, renewed_addr), (stale, _)) = (node_for_days(&ca, 100), node(&ca), node(&ca));
    let (of_renewed, _dialed) = connect(&renewed, &server, &addr, Protocol::Peer).await;
    let (of_stale, _also_dialed) = connect(&stale, &server, &addr, Protocol::Peer).await;
    renewed.renew(credentials(&ca, &ca.issue_node(&renewed_addr, &[], 10).unwrap())).unwrap();

    server.close_expired(in_days(2)).await;
    assert!(!of_stale.is_closed(), "it has some time to present a new certificate");
    for _ in 0..MAX_OVERDUE_CHECKS {
        server.close_expired(in_days(2)).await;
    }
    assert!(of_stale.is_closed());
    assert!(!of_renewed.is_closed());
}
