//! The directory of a CA, while one command changes it.
//!
//! Each change writes what must not be lost before it overwrites anything, so an interrupted command can be run again.

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};

use super::records::{self, ISSUED, Record};
use super::{CA, CertDirError, OverwritePolicy, command, create_dir, pem_files, read_pem, rename, store, write};
use crate::transport::TlsFiles;
use crate::transport::issue::certificate::Certificate;
use crate::transport::issue::revocation::RevocationLists;
use crate::transport::issue::{CertificateAuthority, Issued};

/// How the names of the CAs that zraft creates begin.
pub(crate) const CA_NAME: &str = "zraft CA";

/// The subdirectory with the key and the certificate of each CA that was replaced.
pub(crate) const PREVIOUS_CAS: &str = "previous-cas";

/// Holds the key of a new CA until its certificate is in place.
const NEXT_KEY: &str = "ca-key.pem.next";

/// A locked directory. Other commands wait until this is dropped.
pub(crate) struct CaDir {
    dir: PathBuf,
    _lock: File,
}

impl CaDir {
    /// Creates the directory if it is missing.
    pub(crate) fn lock(dir: &Path) -> Result<Self, CertDirError> {
        create_dir(&dir.join(ISSUED))?;
        let path = dir.join(ISSUED).join(".lock");
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
        let lock = file.and_then(|file| file.lock().map(|()| file));
        Ok(Self { dir: dir.to_owned(), _lock: lock.map_err(|source| CertDirError::Write { path, source })? })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn ca_files(&self) -> TlsFiles {
        TlsFiles::in_folder(&self.dir, CA)
    }

    pub(crate) fn issuer_file(&self) -> PathBuf {
        self.dir.join("issuer.pem")
    }

    pub(crate) fn crl_file(&self) -> PathBuf {
        self.dir.join("crl.pem")
    }

    /// The CA that signs, even if it has expired.
    pub(crate) fn authority(&self) -> Result<CertificateAuthority, CertDirError> {
        let files = self.ca_files();
        Ok(CertificateAuthority::load(&read_pem(&files.cert)?, &read_pem(&files.key)?)?)
    }

    /// The CA that signs, followed by the ones that it has replaced.
    pub(crate) fn authorities(&self) -> Result<Vec<CertificateAuthority>, CertDirError> {
        let mut authorities = vec![self.authority()?];
        for path in pem_files(&self.dir.join(PREVIOUS_CAS))? {
            let pem = read_pem(&path)?;
            let previous = CertificateAuthority::load(&pem, &pem);
            let previous = previous.map_err(|error| CertDirError::Read { path, reason: error.to_string() })?;
            if previous.parsed() != authorities[0].parsed() {
                authorities.push(previous);
            }
        }
        Ok(authorities)
    }

    /// The CAs in `ca.pem`.
    pub(crate) fn trusted(&self) -> Result<Vec<Certificate>, CertDirError> {
        let path = self.ca_files().cert;
        let certificates = Certificate::all(&read_pem(&path)?);
        certificates.ok_or_else(|| CertDirError::Read { path, reason: "a certificate is damaged".to_owned() })
    }

    pub(crate) fn records(&self) -> Result<Vec<Record>, CertDirError> {
        records::all(&self.dir)
    }

    pub(crate) fn revocation_lists<'a>(
        &self,
        authorities: &'a [CertificateAuthority],
    ) -> Result<RevocationLists<'a>, CertDirError> {
        let path = self.crl_file();
        let is_missing = matches!(path.try_exists(), Ok(false));
        let pem = if is_missing { String::new() } else { read_pem(&path)? };
        // An empty file might have lost revocations too.
        if !is_missing && !pem.contains("-----BEGIN X509 CRL-----") {
            let reason = "it holds no revocation list in PEM; restore it, or move it away".to_owned();
            return Err(CertDirError::Read { path, reason });
        }
        Ok(RevocationLists::parse(&pem, authorities)?)
    }

    pub(crate) fn write_revocation_lists(&self, lists: &RevocationLists<'_>) -> Result<(), CertDirError> {
        write(&self.crl_file(), &lists.sign()?, 0o644, OverwritePolicy::Replace)
    }

    /// Writes the files of a node or a client.
    pub(crate) fn store(
        &self,
        name: &str,
        issued: &Issued,
        overwrite: OverwritePolicy,
    ) -> Result<TlsFiles, CertDirError> {
        self.record(&TlsFiles::in_folder(&self.dir, name).cert, issued, overwrite)?;
        store(&self.dir, name, issued, overwrite)
    }

    /// Copies a new certificate, and the one that it is about to replace in `file`.
    pub(crate) fn record(&self, file: &Path, issued: &Issued, overwrite: OverwritePolicy) -> Result<(), CertDirError> {
        if overwrite == OverwritePolicy::Keep && file.exists() {
            return Err(CertDirError::Exists { path: file.to_owned() });
        }
        records::rescue(&self.dir, file)?;
        records::add(&self.dir, &Certificate::first(&issued.cert_pem).expect("it was just issued"))
    }

    /// Creates a CA, which signs from now on. Returns the one that it replaces, which stays trusted.
    pub(crate) fn new_ca(&self, days: u32, overwrite: OverwritePolicy) -> Result<Option<Certificate>, CertDirError> {
        let files = self.ca_files();
        let existing = [&files.key, &files.cert].into_iter().find(|file| file.exists());
        if let (Some(path), OverwritePolicy::Keep) = (existing, overwrite) {
            return Err(CertDirError::Exists { path: path.clone() });
        }

        // An interrupted command may have published a CA already.
        let next_key = self.dir.join(NEXT_KEY);
        let published = read_pem(&files.cert).ok().zip(read_pem(&next_key).ok());
        let is_resumed = published.is_some_and(|(cas, key)| CertificateAuthority::load(&cas, &key).is_ok());
        let has_outgoing = if is_resumed { files.key.exists() } else { existing.is_some() };
        let outgoing = has_outgoing.then(|| self.keep_outgoing_ca()).transpose()?;

        if !is_resumed {
            let earlier = if has_outgoing { self.cas_in_use()? } else { String::new() };
            let new = CertificateAuthority::create_for_issuers(&unique_name(CA_NAME)?, days)?;
            records::add(&self.dir, &new.parsed())?;
            write(&next_key, &new.pem().key_pem, 0o600, OverwritePolicy::Replace)?;
            write(&files.cert, &(new.parsed().pem() + &earlier), 0o644, OverwritePolicy::Replace)?;
        }
        if has_outgoing {
            self.update_issuer(&read_pem(&files.cert)?)?;
        }
        rename(&next_key, &files.key).map_err(|source| CertDirError::Write { path: files.key.clone(), source })?;
        Ok(outgoing)
    }

    /// Makes these the trusted CAs, in both files that hold them.
    pub(crate) fn trust_only(&self, cas: &[Certificate]) -> Result<(), CertDirError> {
        let pem: String = cas.iter().map(Certificate::pem).collect();
        self.update_issuer(&pem)?;
        write(&self.ca_files().cert, &pem, 0o644, OverwritePolicy::Replace)
    }

    /// Copies the key of the CA that signs, with which its certificates can be revoked later.
    fn keep_outgoing_ca(&self) -> Result<Certificate, CertDirError> {
        let files = self.ca_files();
        let outgoing = self.authority()?.parsed();
        if !outgoing.is_root() {
            return Err(CertDirError::Refused(format!(
                "{} is an intermediate CA: have its own CA renew it, or start afresh with `{}`",
                files.cert.display(),
                command(Path::new("new-ca"), "ca")
            )));
        }

        let dir = self.dir.join(PREVIOUS_CAS);
        create_dir(&dir)?;
        let path = dir.join(format!("{}-key.pem", records::unique_stem(&outgoing)));
        write(&path, &(read_pem(&files.key)? + &outgoing.pem()), 0o600, OverwritePolicy::Replace)?;
        Ok(outgoing)
    }

    /// The trusted CAs that stay, as PEM. Nodes ignore the dates of a root, so an expired one can still be in use.
    fn cas_in_use(&self) -> Result<String, CertDirError> {
        let mut valid = self.records()?;
        valid.retain(|record| !record.certificate.has_expired());
        let is_in_use = |ca: &Certificate| valid.iter().any(|record| record.certificate.is_signed_by(ca));

        let mut cas = self.trusted()?;
        cas.retain(|ca| !ca.has_expired() || is_in_use(ca));
        Ok(cas.iter().map(Certificate::pem).collect())
    }

    /// Replaces the CAs inside the issuer's file, which nodes trust unless they have the setting `ca`. An issuer of
    /// another CA stays as it is, and so does one whose key and CAs are in other files.
    fn update_issuer(&self, cas_pem: &str) -> Result<(), CertDirError> {
        let path = self.issuer_file();
        if !path.exists() {
            return Ok(());
        }
        let pem = read_pem(&path)?;
        let Ok(issuer) = CertificateAuthority::load(&pem, &pem) else { return Ok(()) };
        let certificate = issuer.parsed();
        if !self.authorities()?.iter().any(|ca| certificate.is_signed_by(&ca.parsed())) {
            return Ok(());
        }
        let pem = format!("{}{}{cas_pem}", certificate.pem(), issuer.pem().key_pem);
        write(&path, &pem, 0o600, OverwritePolicy::Replace)
    }
}

/// Generates a unique name for a CA. Many programs look up a CA, or its revocation list, by name alone.
pub(crate) fn unique_name(prefix: &str) -> Result<String, CertDirError> {
    let random = getrandom::u32();
    let random = random.map_err(|error| CertDirError::Refused(format!("the system gives no randomness: {error}")))?;
    Ok(format!("{prefix} {random:08x}"))
}
