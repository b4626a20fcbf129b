//! `zraft cert ca`: creates a CA, replaces it, and ends the trust in earlier ones.

use std::collections::BTreeSet;

use serde_json::json;

use crate::cli::common::output::{Failure, Output, complain};
use crate::tools::cert_dir::ca_dir::{CA_NAME, CaDir, PREVIOUS_CAS};
use crate::tools::cert_dir::{OverwritePolicy, command};
use crate::transport::issue::CertificateAuthority;
use crate::transport::issue::certificate::Certificate;

pub(super) fn create(dir: &CaDir, days: u32, overwrite: OverwritePolicy, output: Output) -> Result<(), Failure> {
    let outgoing = dir.new_ca(days, overwrite)?;
    let files = dir.ca_files();
    let (cert, key) = (files.cert.display().to_string(), files.key.display().to_string());
    output.result(format_args!("wrote {cert} and {key}"), &json!({ "cert": cert, "key": key }));

    let Some(outgoing) = outgoing else { return Ok(()) };
    output.say(format_args!(
        "the earlier CA stays trusted while it is in use, and its key is in {}\n\
         the new CA signs from now on, so finish each step everywhere before the next:\n\
         1. {}\n\
         2. renew the certificates of all nodes and clients, and any issuer, with --replace\n\
         3. stop trusting the earlier CA: {}",
        dir.path().join(PREVIOUS_CAS).display(),
        hand_out(dir),
        command(dir.path(), "ca --retire")
    ));
    if !outgoing.has_name_prefix(CA_NAME) {
        complain("warning: the earlier CA is from another tool; programs that trust only that CA refuse the new one");
    }
    Ok(())
}

/// Removes the CAs that were replaced from the trusted ones.
pub(super) fn retire(dir: &CaDir, output: Output) -> Result<(), Failure> {
    let authorities = dir.authorities()?;
    let previous: Vec<_> = authorities.iter().skip(1).map(CertificateAuthority::parsed).collect();
    let (retired, kept): (Vec<_>, Vec<_>) = dir.trusted()?.into_iter().partition(|ca| previous.contains(ca));

    let lists = dir.revocation_lists(&authorities)?;
    let mut valid: Vec<_> = dir.records()?.into_iter().map(|record| record.certificate).collect();
    valid.retain(|certificate| !certificate.has_expired() && !lists.contains(certificate));
    let stranded = Vec::from_iter(&owners(&valid, &retired) - &owners(&valid, &kept));
    if !stranded.is_empty() {
        return Err(Failure::usage(format!(
            "this would lock out {}: first renew each with --replace, or revoke it",
            stranded.join(", ")
        )));
    }

    dir.trust_only(&kept)?;
    let cert = dir.ca_files().cert.display().to_string();
    let text = format!("earlier CAs removed from {cert}: {}\n{}", retired.len(), hand_out(dir));
    output.result(text, &json!({ "cert": cert, "retired": retired.len() }));
    if kept.len() > 1 {
        complain(format_args!(
            "warning: {cert} still holds CAs that this directory has not replaced; to stop trusting one, remove it \
             there and run this again"
        ));
    }
    Ok(())
}

/// The CA for a new certificate.
pub(super) fn signer(dir: &CaDir) -> Result<CertificateAuthority, Failure> {
    let authority = dir.authority()?;
    let ca = authority.parsed();
    if ca.has_expired() {
        return Err(Failure::usage(format!("the CA expired on {}: {}", ca.end(), renewal_advice(dir, &ca))));
    }
    Ok(authority)
}

pub(super) fn warn_if_outlived(dir: &CaDir, authority: &CertificateAuthority, cert_pem: &str) {
    let ca = authority.parsed();
    if Certificate::first(cert_pem).is_some_and(|certificate| certificate.end() > ca.end()) {
        complain(format_args!(
            "warning: the certificate outlives its CA, so clients such as curl refuse it from {}; before then, {}",
            ca.end(),
            renewal_advice(dir, &ca)
        ));
    }
}

fn renewal_advice(dir: &CaDir, ca: &Certificate) -> String {
    if ca.is_root() {
        format!("replace the CA with `{}`", command(dir.path(), "ca --replace"))
    } else {
        "have this intermediate CA renewed by its own CA".to_owned()
    }
}

/// Who has one of these certificates from one of these CAs.
fn owners<'a>(certificates: &'a [Certificate], cas: &[Certificate]) -> BTreeSet<&'a str> {
    let signed = certificates.iter().filter(|certificate| cas.iter().any(|ca| certificate.is_signed_by(ca)));
    signed.filter_map(|it| if it.is_issuer { Some("the issuer") } else { it.owner() }).collect()
}

fn hand_out(dir: &CaDir) -> String {
    let mut text = format!("give {}", dir.ca_files().cert.display());
    if dir.crl_file().exists() {
        text += &format!(" and {}", dir.crl_file().display());
    }
    text += " to all nodes and clients";
    if dir.issuer_file().exists() {
        text += &format!(", and {} to each node, since it holds the CAs too", dir.issuer_file().display());
    } else if dir.records().is_ok_and(|records| records.iter().any(|record| record.certificate.is_issuer)) {
        text += "; a node with an issuer reads ca.pem only if its setting 'ca' names it";
    }
    text
}
