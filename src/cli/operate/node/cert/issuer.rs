//! `zraft cert issuer`: writes the one file with which nodes sign their own certificates.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::ca;
use crate::cli::common::output::{Failure, Output, complain};
use crate::tools::cert_dir::ca_dir::{CaDir, unique_name};
use crate::tools::cert_dir::{CertDirError, OverwritePolicy, command, read_pem, write};
use crate::transport::PermittedHosts;
use crate::transport::issue::CertificateAuthority;
use crate::transport::issue::certificate::Certificate;

pub(super) fn create(
    dir: &CaDir,
    permitted: &[PermittedHosts],
    days: u32,
    overwrite: OverwritePolicy,
    output: Output,
) -> Result<(), Failure> {
    let authority = ca::signer(dir)?;
    let outgoing = if overwrite == OverwritePolicy::Replace { outgoing(dir)? } else { None };
    let inherited = outgoing.as_ref().filter(|_| permitted.is_empty()).and_then(Certificate::name_constraints);
    let is_inherited = inherited.is_some();

    let name = unique_name("zraft issuer")?;
    let issued = match inherited {
        Some(constraints) => authority.renew_node_issuer(&name, constraints, days),
        None => authority.issue_node_issuer(&name, permitted, days),
    };
    let issued = issued.map_err(CertDirError::from)?;

    let path = dir.issuer_file();
    dir.record(&path, &issued, overwrite)?;
    let previous = outgoing.map(|outgoing| keep_certificate(&outgoing, dir.path())).transpose()?;
    write(&path, &format!("{}{}{}", issued.cert_pem, issued.key_pem, authority.pem().cert_pem), 0o600, overwrite)?;

    let mut text = format!("wrote {}; keep it secret, and give it to each node", path.display());
    if is_inherited {
        text += "\nit has the name constraints of the earlier issuer";
    }
    if let Some(previous) = &previous {
        let revoke = command(dir.path(), &format!("revoke {}", previous.display()));
        text += &format!("\nonce `zraft nodes` shows it on all nodes: {revoke}");
    }
    output.result(text, &json!({ "issuer": path, "previous": previous }));

    warn(&authority, is_inherited || !permitted.is_empty());
    ca::warn_if_outlived(dir, &authority, &issued.cert_pem);
    Ok(())
}

/// The issuer that is being replaced. Its file is a secret, so it may have been moved away.
fn outgoing(dir: &CaDir) -> Result<Option<Certificate>, Failure> {
    let path = dir.issuer_file();
    if !path.exists() {
        let known = dir.records()?.into_iter().map(|record| record.certificate);
        return Ok(known.filter(|certificate| certificate.is_issuer).max_by_key(Certificate::start));
    }

    let certificates = Certificate::all(&read_pem(&path)?).unwrap_or_default();
    let issuer = certificates.into_iter().find(|certificate| certificate.is_issuer);
    issuer.map(Some).ok_or_else(|| Failure::usage(format!("{} holds no issuer: move it away", path.display())))
}

/// Warns of a new issuer that clients would refuse, or trust too much.
fn warn(authority: &CertificateAuthority, is_constrained: bool) {
    if !authority.allows_intermediates() {
        complain(
            "warning: this CA allows no intermediate CAs, so clients such as curl will refuse the nodes: use another CA",
        );
    }
    if !is_constrained {
        complain(
            "warning: this issuer can sign for any website. If browsers or other programs trust its CA, limit it: add \
             --replace --permit DOMAIN",
        );
    }
}

/// Saves the certificate of the outgoing issuer under the name by which it is revoked. Earlier ones get a number.
fn keep_certificate(outgoing: &Certificate, dir: &Path) -> Result<PathBuf, Failure> {
    let path = dir.join("issuer-previous.pem");
    if path.exists() {
        let earlier =
            (2..u32::MAX).map(|number| dir.join(format!("issuer-previous-{number}.pem"))).find(|it| !it.exists());
        write(&earlier.expect("some number is free"), &read_pem(&path)?, 0o644, OverwritePolicy::Keep)?;
    }
    write(&path, &outgoing.pem(), 0o644, OverwritePolicy::Replace)?;
    Ok(path)
}
