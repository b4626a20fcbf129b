//! Which certificates are trusted, and the error messages for the others.

use std::time::SystemTime;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, SanType};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};

use super::*;
use crate::transport::issue::IssueError;
use crate::transport::pki::trust::Trust;
use crate::util::tls_provider::provider;

/// A typical corporate CA: a root whose key is offline, and an intermediate that issues certificates. Both have two
/// domain components in their names.
const ROOT: &str = include_str!("company/root.pem");
const INTERMEDIATE: &str = include_str!("company/intermediate.pem");
const INTERMEDIATE_KEY: &str = include_str!("company/intermediate-key.pem");

fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap).collect()
}

fn trust(cas_pem: &str, lists_pem: &str) -> Trust {
    let lists = CertificateRevocationListDer::pem_slice_iter(lists_pem.as_bytes());
    let lists: Vec<_> = lists.map(Result::unwrap).collect();
    Trust::new(&certificates(cas_pem), &lists, &provider()).unwrap()
}

/// Checks a client's certificate, which intermediates may follow.
fn check(trust: &Trust, chain_pem: &str) -> Result<(), String> {
    let chain = certificates(chain_pem);
    let verified = trust.verify_client(&chain[0], &chain[1..], UnixTime::now());
    verified.map_err(|untrusted| untrusted.reason)
}

fn pem(ca: &CertificateAuthority) -> &str {
    &ca.pem().cert_pem
}

#[test]
fn revocation_lists_of_cas_with_the_same_name_work_side_by_side() {
    let (old, new) = (authority(), authority());
    let issue = |ca: &CertificateAuthority| ca.issue_client("ann", 1).unwrap().cert_pem;
    let (kept, revoked) = ([issue(&old), issue(&new)], [issue(&old), issue(&new)]);
    let lists = old.revoke(&revoked[0], None).unwrap();
    let lists = new.revoke(&revoked[1], Some(&lists)).unwrap();
    for cas in [[&old, &new], [&new, &old]] {
        let trust = trust(&cas.map(pem).concat(), &lists);
        for certificate in &kept {
            assert_eq!(check(&trust, certificate), Ok(()));
        }
        for certificate in &revoked {
            assert_eq!(check(&trust, certificate), Err("the certificate was revoked".to_owned()));
        }
    }
    // Once the old CA is gone, its list does not matter.
    let trust = trust(pem(&new), &lists);
    assert_eq!(check(&trust, &kept[1]), Ok(()));
    assert!(check(&trust, &revoked[1]).is_err() && check(&trust, &kept[0]).is_err());
}

#[test]
fn a_list_grows_and_keeps_the_lists_of_other_cas() {
    let (old, new) = (authority(), authority());
    let revoked: Vec<_> = (0..3).map(|_| new.issue_client("ann", 1).unwrap().cert_pem).collect();
    let of_old = old.revoke(&old.issue_client("bob", 1).unwrap().cert_pem, None).unwrap();
    let lists = revoked.iter().fold(of_old.clone(), |lists, revoked| new.revoke(revoked, Some(&lists)).unwrap());
    assert_eq!(lists.matches("BEGIN X509 CRL").count(), 2);
    assert!(lists.contains(&of_old));
    let trust = trust(pem(&new), &lists);
    assert!(revoked.iter().all(|revoked| check(&trust, revoked).is_err()));
}

#[test]
fn while_a_ca_is_replaced_its_key_decides_which_one_issues() {
    let (old, new) = (authority(), authority());
    let both = [&old, &new].map(pem).concat();
    let loaded = CertificateAuthority::load(&both, &new.pem().key_pem).unwrap();
    let issued = loaded.issue_client("ann", 1).unwrap().cert_pem;
    assert_eq!(check(&trust(pem(&new), ""), &issued), Ok(()));
    assert!(check(&trust(pem(&old), ""), &issued).is_err());
    loaded.revoke(&issued, None).unwrap();
}

#[test]
fn a_companys_intermediate_ca_issues_and_revokes() {
    let ca = CertificateAuthority::load(INTERMEDIATE, INTERMEDIATE_KEY).unwrap();
    let issued = ca.issue_client("ann", 1).unwrap().cert_pem;
    let chain = format!("{issued}{INTERMEDIATE}");
    assert_eq!(check(&trust(ROOT, ""), &chain), Ok(()));
    let list = ca.revoke(&issued, None).unwrap();
    assert!(check(&trust(ROOT, &list), &chain).unwrap_err().contains("revoked"));

    let error = check(&trust(ROOT, ""), &issued).unwrap_err();
    assert!(
        error.contains("an intermediate certificate is missing") && error.contains("Example Issuing CA"),
        "{error}"
    );
}

#[test]
fn a_certificate_with_a_negative_serial_can_be_revoked() {
    let issued = include_str!("company/negative-serial.pem");
    let chain = format!("{issued}{INTERMEDIATE}");
    assert_eq!(check(&trust(ROOT, ""), &chain), Ok(()));

    let list = CertificateAuthority::load(INTERMEDIATE, INTERMEDIATE_KEY).unwrap().revoke(issued, None).unwrap();
    assert!(check(&trust(ROOT, &list), &chain).unwrap_err().contains("revoked"));
}

#[test]
fn the_key_of_another_ca_is_refused() {
    let old_format = include_str!("company/old-format-key.pem");
    let Err(IssueError::Ca(reason)) = CertificateAuthority::load(INTERMEDIATE, old_format) else {
        panic!("the key was accepted")
    };
    assert!(reason.contains("does not belong"), "{reason}");
}

#[test]
fn each_reason_has_its_own_message() {
    let ca = authority();
    let trust = trust(pem(&ca), "");
    let hours_ago = |hours: u64| SystemTime::now() - Duration::from_secs(hours * 3600);
    let ann = Role::Client("ann".to_owned());
    let expired = ca.issue(&ann, &[], (hours_ago(3), hours_ago(1))).unwrap().cert_pem;
    let early = SystemTime::now() + Duration::from_secs(3600);
    let early = ca.issue(&ann, &[], (early, early + Duration::from_secs(3600))).unwrap().cert_pem;
    let other = CertificateAuthority::create("other CA", 1).unwrap().issue_client("ann", 1).unwrap().cert_pem;
    let namesake = authority().issue_client("ann", 1).unwrap().cert_pem;
    for (certificate, words) in [
        (expired, ["has expired, on ", "replace it"]),
        (early, ["not valid yet", "clocks"]),
        (other, ["another CA (CN=other CA)", "check that the CA certificate here (CN=test CA)"]),
        (namesake, ["another CA (of the same name)", "check that the CA certificate"]),
    ] {
        let error = check(&trust, &certificate).unwrap_err();
        assert!(words.iter().all(|word| error.contains(word)), "{error}");
    }
}

/// A certificate for a node with these purposes, as a company's own software may issue it.
fn node_for(ca: &CertificateAuthority, node: &NodeAddr, purposes: &[ExtendedKeyUsagePurpose]) -> Issued {
    let uri = Role::Node(node.clone()).to_string();
    let mut params = CertificateParams::new(vec![node.host().to_owned()]).unwrap();
    params.subject_alt_names.push(SanType::URI(uri.try_into().unwrap()));
    params.extended_key_usages = purposes.to_vec();
    let (key, ca_key) = (KeyPair::generate().unwrap(), KeyPair::from_pem(&ca.pem().key_pem).unwrap());
    let issuer = Issuer::from_ca_cert_pem(&ca.pem().cert_pem, ca_key).unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap();
    Issued { cert_pem: certificate.pem(), key_pem: key.serialize_pem() }
}

#[test]
fn both_uses_of_a_nodes_certificate_are_tried() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let (ca, node) = (authority(), "db1.example.com:7400".parse().unwrap());
    let objection = |purposes: &[_]| credentials(&ca, &node_for(&ca, &node, purposes)).objection(SystemTime::now());
    assert_eq!(objection(&[ServerAuth, ClientAuth]), None);
    assert_eq!(objection(&[]), None, "for all purposes");
    for (present, missing) in [(ServerAuth, "usage clientAuth,"), (ClientAuth, "usage serverAuth,")] {
        let error = objection(&[present]).unwrap();
        assert!(error.contains(missing), "{error}");
    }
    let elsewhere = ca.issue(&Role::Node(node), &["db2.example.com"], issue_validity()).unwrap();
    let error = credentials(&ca, &elsewhere).objection(SystemTime::now()).unwrap();
    assert!(error.contains("lacks the host of the node's address"), "{error}");
}

fn issue_validity() -> (SystemTime, SystemTime) {
    (SystemTime::now() - Duration::from_secs(60), SystemTime::now() + Duration::from_secs(3600))
}

#[test]
fn operators_are_warned_when_others_refuse_a_certificate() {
    let of_company = CertificateAuthority::load(INTERMEDIATE, INTERMEDIATE_KEY).unwrap();
    let Issued { cert_pem, key_pem } = of_company.issue_client("ann", 365).unwrap();
    let load = |cert: &str| Credentials::from_pem(ROOT.as_bytes(), cert.as_bytes(), key_pem.as_bytes()).unwrap();
    assert!(load(&cert_pem).warnings(SystemTime::now())[0].contains("an intermediate certificate is missing"));
    assert!(load(&format!("{cert_pem}{INTERMEDIATE}")).warnings(SystemTime::now()).is_empty());
}

#[test]
fn an_emptied_revocation_list_is_not_reloaded() {
    let (ca, directory) = (authority(), tempfile::tempdir().unwrap());
    let (ann, bob) = (ca.issue_client("ann", 1).unwrap(), ca.issue_client("bob", 1).unwrap());
    let path = |name: &str| directory.path().join(name);
    let files = write_files(directory.path(), &ca, &ann);
    std::fs::write(path("crl.pem"), ca.revoke(&bob.cert_pem, None).unwrap()).unwrap();
    let loaded = Credentials::load(&files).unwrap();
    assert!(loaded.warnings(SystemTime::now()).is_empty());
    std::fs::write(path("crl.pem"), "").unwrap();
    let error = loaded.reload().unwrap_err().to_string();
    assert!(error.contains("crl.pem is not usable: it holds no revocation list"), "{error}");
}

#[test]
fn all_lists_in_a_file_count_and_only_for_their_own_ca() {
    for other in [authority(), CertificateAuthority::create("other CA", 1).unwrap()] {
        let ca = authority();
        let revoked = ["ann", "bob"].map(|name| ca.issue_client(name, 1).unwrap().cert_pem);
        let lists: String = revoked.iter().map(|revoked| ca.revoke(revoked, None).unwrap()).collect();
        let trust = trust(&[&ca, &other].map(pem).concat(), &lists);

        assert!(revoked.iter().all(|revoked| check(&trust, revoked).unwrap_err().contains("revoked")));
        for ca in [&ca, &other] {
            assert_eq!(check(&trust, &ca.issue_client("carol", 1).unwrap().cert_pem), Ok(()));
        }
    }
}

#[test]
fn revocations_that_a_new_file_lacks_stay_with_a_warning() {
    let (ca, directory, now) = (authority(), tempfile::tempdir().unwrap(), SystemTime::now());
    let [own, ann, bob] = ["own", "ann", "bob"].map(|name| ca.issue_client(name, 1).unwrap());
    let (files, crl) = (write_files(directory.path(), &ca, &own), directory.path().join("crl.pem"));
    let old = ca.revoke(&ann.cert_pem, None).unwrap();
    let new = ca.revoke(&bob.cert_pem, Some(&old)).unwrap();
    let install = |loaded: &Credentials, lists: &str| {
        std::fs::write(&crl, lists).unwrap();
        loaded.reload().unwrap().unwrap()
    };
    let refuses_bob = |loaded: &Credentials| loaded.objection_to(&credentials(&ca, &bob), now).is_some();

    assert!(Credentials::load(&files).is_err());
    let without_list = Credentials::load_with_revocations(&TlsFiles { crl: None, ..files.clone() }).unwrap();
    assert!(!refuses_bob(&without_list));
    let complete = install(&without_list, &new);
    assert!(refuses_bob(&complete));

    let outdated = install(&complete, &old);
    assert!(refuses_bob(&outdated));
    assert!(outdated.warnings(now).concat().contains("has lost 1 of its serials"));
    assert_ne!(outdated.revoked_serials(), complete.revoked_serials());

    std::fs::remove_file(&crl).unwrap();
    let vanished = outdated.reload().unwrap().unwrap();
    assert!(refuses_bob(&vanished));
    assert!(vanished.warnings(now).concat().contains("has lost 2 of its serials"));

    let repaired = install(&vanished, &format!("{old}{}", ca.revoke(&bob.cert_pem, None).unwrap()));
    assert!(repaired.warnings(now).is_empty());
    assert_eq!(repaired.revoked_serials(), complete.revoked_serials());
}

#[test]
fn a_list_in_der_counts_and_an_unusable_one_admits_nobody() {
    let (ca, directory, now) = (authority(), tempfile::tempdir().unwrap(), SystemTime::now());
    let [own, bob] = ["own", "bob"].map(|name| ca.issue_client(name, 1).unwrap());
    let (files, crl) = (write_files(directory.path(), &ca, &own), directory.path().join("crl.pem"));
    let list = ca.revoke(&bob.cert_pem, None).unwrap();
    std::fs::write(&crl, &list).unwrap();
    let implicit = TlsFiles { crl: None, ..files.clone() };
    let running = Credentials::load_with_revocations(&implicit).unwrap();

    let der = CertificateRevocationListDer::from_pem_slice(list.as_bytes()).unwrap();
    std::fs::write(&crl, &der).unwrap();
    assert!(Credentials::load(&files).unwrap().objection_to(&credentials(&ca, &bob), now).is_some());

    let assert_refused = || {
        assert!(Credentials::load_with_revocations(&implicit).is_err() && Credentials::load(&files).is_err());
        assert!(running.reload().is_err());
    };
    let no_list = "-----BEGIN X509 CRL-----\nMAA=\n-----END X509 CRL-----\n";
    for text in ["", &list[..list.len() / 2], no_list, &bob.cert_pem] {
        std::fs::write(&crl, text).unwrap();
        assert_refused();
    }

    // Docker creates a directory in place of a missing file.
    std::fs::remove_file(&crl).unwrap();
    std::fs::create_dir(&crl).unwrap();
    assert_refused();
}

#[tokio::test]
async fn a_client_with_a_list_refuses_a_revoked_node_or_issuer() {
    let (ca, directory) =
        (CertificateAuthority::create_for_issuers("test CA", 1).unwrap(), tempfile::tempdir().unwrap());
    let files = write_files(directory.path(), &ca, &ca.issue_client("ann", 1).unwrap());
    let issuer = ca.issue_node_issuer("issuer", &[], 1).unwrap();
    let signer = CertificateAuthority::load(&issuer.cert_pem, &issuer.key_pem).unwrap();
    let (server, addr) = node(&ca);
    let direct = ca.issue_node(&addr, &[], 1).unwrap();
    let mut of_issuer = signer.issue_node(&addr, &[], 1).unwrap();
    of_issuer.cert_pem += &issuer.cert_pem;
    let first_list = ca.revoke(&ca.issue_client("bob", 1).unwrap().cert_pem, None).unwrap();

    for (presented, revoked) in [(&direct, &direct), (&of_issuer, &issuer)] {
        server.renew(credentials(&ca, presented)).unwrap();
        let lists = format!("{first_list}{}", ca.revoke(&revoked.cert_pem, None).unwrap());
        std::fs::write(directory.path().join("crl.pem"), lists).unwrap();

        let client = Endpoint::client(Credentials::load(&files).unwrap()).unwrap();
        let error = within(client.connect(&addr, Protocol::Client)).await.unwrap_err().to_string();
        assert!(error.contains("revoked"), "{error}");
    }
}
