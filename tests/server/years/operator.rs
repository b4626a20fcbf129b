//! The operator, who knows nothing but what zraft prints.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber};

use super::deadlines::{LIST_LABEL, blocks};
use super::site::{Machine, NODES, Site, eventually, require, text};

/// The list is signed again only after the CA of its certificates has been replaced, and has expired.
const LIST_LIFETIME: Duration = Duration::from_secs(700 * 86_400);

/// Runs the command of a warning, and hands out the files that either of them names. Follows the warnings of that
/// command likewise. Returns all commands.
pub fn follow(site: &Site, warning: &str) -> Vec<String> {
    let command = command_in(warning);
    eprintln!("day {}: {warning}", site.day());
    let output = site.run(Machine::Ca, command.strip_prefix("zraft ").unwrap());
    hand_out(site, &format!("{warning}\n{}", text(&output.stdout)));

    let mut commands = vec![command.to_owned()];
    for further in text(&output.stderr).lines() {
        commands.extend(follow(site, further));
    }
    commands
}

/// Returns the only command of a warning.
pub fn command_in(warning: &str) -> &str {
    let parts: Vec<_> = warning.split('`').collect();
    let [_, command, _] = parts[..] else { panic!("this has not exactly one command: {warning}") };
    command
}

/// Revokes an identity, with a list that expires.
pub fn revoke(site: &Site, name: &str) {
    let output = site.run(Machine::Ca, &format!("cert revoke {name}"));
    shorten_list(site);
    hand_out(site, &text(&output.stdout));
}

/// Signs the revocation list as other tools do. Those of zraft last for a century.
fn shorten_list(site: &Site) {
    let certs = site.certs(Machine::Ca);
    let read = |file: &str| fs::read_to_string(certs.join(file)).unwrap();
    let key = KeyPair::from_pem(&read("ca-key.pem")).unwrap();
    let ca = Issuer::from_ca_cert_pem(&read("ca.pem"), key).unwrap();

    let der = blocks(&certs.join("crl.pem"), LIST_LABEL).remove(0);
    let (_, list) = x509_parser::parse_x509_crl(&der).unwrap();
    let revoked = list.iter_revoked_certificates().map(|entry| RevokedCertParams {
        serial_number: SerialNumber::from(entry.raw_serial().to_vec()),
        revocation_time: entry.revocation_date.to_datetime(),
        reason_code: None,
        invalidity_date: None,
    });

    let now = SystemTime::now();
    let params = CertificateRevocationListParams {
        this_update: now.into(),
        next_update: (now + LIST_LIFETIME).into(),
        crl_number: SerialNumber::from((list.crl_number().unwrap() + 1_u32).to_bytes_be()),
        issuing_distribution_point: None,
        revoked_certs: revoked.collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    fs::write(certs.join("crl.pem"), params.signed_by(&ca).unwrap().pem().unwrap()).unwrap();
}

/// Replaces all outdated copies of the files that a text names, and waits until the nodes have read theirs.
fn hand_out(site: &Site, instructions: &str) {
    let words = instructions.split(|c: char| !c.is_alphanumeric() && !".-".contains(c));
    let named: BTreeSet<_> = words.filter(|word| word.ends_with(".pem")).collect();
    let reloads = |machine: Machine| site.log(machine).matches("the certificates were replaced").count();
    let reloads_before: Vec<_> = (0..NODES).map(Machine::Node).map(reloads).collect();

    let mut changed_nodes = Vec::new();
    for machine in Machine::with_copies() {
        let outdated: Vec<_> = named.iter().copied().filter(|file| has_outdated(site, machine, file)).collect();
        site.install(machine, &outdated);
        if let Machine::Node(number) = machine
            && !outdated.is_empty()
        {
            changed_nodes.push(number);
        }
    }

    for number in changed_nodes {
        let has_reloaded = || reloads(Machine::Node(number)) > reloads_before[number];
        eventually(|| require(has_reloaded(), || format!("node {number} does not use {named:?}")));
    }
}

fn has_outdated(site: &Site, machine: Machine, file: &str) -> bool {
    let copy = fs::read(site.certs(machine).join(file));
    copy.is_ok_and(|copy| copy != fs::read(site.certs(Machine::Ca).join(file)).unwrap())
}
