//! The copies of all certificates that a directory has issued, without which an overwritten one could not be revoked.

use std::path::{Path, PathBuf};

use super::{CertDirError, OverwritePolicy, pem_files, read_pem, sanitized, write};
use crate::transport::issue::certificate::Certificate;
use crate::types::Digest;

/// The subdirectory of the copies.
pub(super) const ISSUED: &str = "issued";

/// Ends the name of a copy that was taken only when the certificate was overwritten.
const FOUND_SUFFIX: &str = ".found.pem";

/// A node's address can be longer than a file's name.
const MAX_OWNER_CHARS: usize = 64;

const DIGEST_CHARS: usize = 16;

/// A certificate that the directory knows.
pub(crate) struct Record {
    pub(crate) path: PathBuf,
    pub(crate) certificate: Certificate,
    /// Whether it was copied when it was issued. If not, the program that issued it may have overwritten others.
    pub(crate) is_tracked: bool,
}

/// Keeps a certificate that was just issued.
pub(super) fn add(dir: &Path, certificate: &Certificate) -> Result<(), CertDirError> {
    write(&path(dir, certificate, ".pem"), &certificate.pem(), 0o644, OverwritePolicy::Replace)
}

/// Keeps the certificate of a file that is about to be overwritten, if it has one.
pub(super) fn rescue(dir: &Path, file: &Path) -> Result<(), CertDirError> {
    let Some(certificate) = certificate_in(file) else { return Ok(()) };
    if path(dir, &certificate, ".pem").exists() {
        return Ok(());
    }
    write(&path(dir, &certificate, FOUND_SUFFIX), &certificate.pem(), 0o644, OverwritePolicy::Replace)
}

/// The copies, and the certificates in the directory itself that have none.
pub(super) fn all(dir: &Path) -> Result<Vec<Record>, CertDirError> {
    let mut records = Vec::new();
    for path in pem_files(&dir.join(ISSUED))? {
        let Some(certificate) = Certificate::first(&read_pem(&path)?) else {
            return Err(CertDirError::Read { path, reason: "it is no certificate; restore or remove it".to_owned() });
        };
        records.push(Record { is_tracked: !path.to_string_lossy().ends_with(FOUND_SUFFIX), path, certificate });
    }

    for path in pem_files(dir)? {
        if let Some(certificate) = certificate_in(&path)
            && records.iter().all(|record| record.certificate != certificate)
        {
            records.push(Record { path, certificate, is_tracked: false });
        }
    }
    Ok(records)
}

/// The first certificate of a file, if it can be read.
pub(crate) fn certificate_in(file: &Path) -> Option<Certificate> {
    Certificate::first(&read_pem(file).ok()?)
}

/// A name that no other certificate has. Serials do not suffice, since other tools count them for each CA.
pub(super) fn unique_stem(certificate: &Certificate) -> String {
    let owner = certificate.owner().unwrap_or(if certificate.is_issuer { "issuer" } else { "ca" });
    let digest = Digest::of(certificate.pem().as_bytes()).to_string();
    format!("{:.MAX_OWNER_CHARS$}-{digest:.DIGEST_CHARS$}", sanitized(owner))
}

fn path(dir: &Path, certificate: &Certificate, suffix: &str) -> PathBuf {
    dir.join(ISSUED).join(unique_stem(certificate) + suffix)
}
