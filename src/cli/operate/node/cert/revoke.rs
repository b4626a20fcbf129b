//! `zraft cert revoke` and `zraft cert crl`: write the revocation lists, and say what those cannot cover.

use std::path::Path;

use serde_json::json;

use crate::cli::common::output::{Failure, Output, complain};
use crate::tools::cert_dir::ca_dir::CaDir;
use crate::tools::cert_dir::records::Record;
use crate::tools::cert_dir::{CertDirError, TOKEN, command, read_pem};
use crate::transport::issue::certificate::{Certificate, Serial};
use crate::transport::issue::revocation::RevocationLists;
use crate::transport::{Role, TlsFiles};
use crate::types::NodeAddr;

/// Revokes all certificates of the identity with this name, or the one in this file or with this serial.
pub(super) fn revoke(dir: &CaDir, target: &Path, output: Output) -> Result<(), Failure> {
    let authorities = dir.authorities()?;
    let lists = dir.revocation_lists(&authorities)?;
    let mut revocation = Revocation { dir, records: dir.records()?, trusted: dir.trusted()?, lists, output };

    let text = target.to_string_lossy();
    if target.exists() && !target.is_dir() {
        let certificate = Certificate::first(&read_pem(target)?);
        let certificate = certificate.ok_or_else(|| Failure::usage(format!("{text} is not a certificate")))?;
        return revocation.certificate(&text, &certificate);
    }
    if revocation.records.iter().any(|record| record.certificate.owner() == Some(&*text)) {
        return revocation.identity(&text);
    }
    if let Some(serial) = Serial::parse(&text) {
        return revocation.serial(&serial);
    }

    revocation.warn_of_issuers(&text);
    Err(Failure::usage(format!(
        "{text} is no file, and {} knows no certificate with that name: give a certificate's file, a client's name, a \
         node's HOST:PORT, or a serial such as 0x1f",
        dir.path().display()
    )))
}

/// Signs the lists again.
pub(super) fn refresh(dir: &CaDir, output: Output) -> Result<(), Failure> {
    let authorities = dir.authorities()?;
    let lists = dir.revocation_lists(&authorities)?;
    dir.write_revocation_lists(&lists)?;

    let crl = dir.crl_file().display().to_string();
    output.result(format_args!("wrote {crl}; give it to all nodes and clients"), &json!({ "crl": crl }));
    if lists.has_foreign() {
        complain("warning: the lists of CAs whose keys are not here keep their dates; get new ones from those CAs");
    }
    Ok(())
}

struct Revocation<'a> {
    dir: &'a CaDir,
    records: Vec<Record>,
    trusted: Vec<Certificate>,
    lists: RevocationLists<'a>,
    output: Output,
}

impl Revocation<'_> {
    fn certificate(&mut self, shown: &str, certificate: &Certificate) -> Result<(), Failure> {
        if certificate.is_root() {
            return Err(Failure::usage(format!(
                "{shown} is a root CA, which no list can revoke: run `{}`, and follow its steps",
                command(self.dir.path(), "ca --replace")
            )));
        }
        self.lists.add(certificate).map_err(CertDirError::from)?;
        self.write(shown, shown, std::slice::from_ref(&certificate.serial))?;

        let Some(owner) = certificate.owner() else { return Ok(()) };
        let others = self.unrevoked(owner);
        if !others.is_empty() {
            complain(format_args!(
                "warning: {owner} has other valid certificates; `{}` revokes them all:{}",
                command(self.dir.path(), &format!("revoke {owner}")),
                listing(&others)
            ));
        }
        self.warn_of_gaps(owner);
        Ok(())
    }

    fn identity(&mut self, owner: &str) -> Result<(), Failure> {
        let mut serials = Vec::new();
        for Record { path, certificate, .. } in &self.records {
            if certificate.owner() != Some(owner) || certificate.has_expired() {
                continue;
            }
            match self.lists.add(certificate) {
                Ok(()) => serials.push(certificate.serial.clone()),
                Err(error) => complain(format_args!("warning: {}: {error}", path.display())),
            }
        }
        self.write(owner, &format!("the valid certificates of {owner} ({})", serials.len()), &serials)?;
        self.warn_of_gaps(owner);

        let left = self.unrevoked(owner);
        if left.is_empty() {
            return Ok(());
        }
        Err(Failure::unfinished(format!(
            "{owner} is not locked out: revoke these where the key of their CA is, and append that list to {}:{}",
            self.dir.crl_file().display(),
            listing(&left)
        )))
    }

    fn serial(&mut self, serial: &Serial) -> Result<(), Failure> {
        let shown = serial.to_string();
        let mut known = self.records.iter().map(|record| &record.certificate);
        if let Some(certificate) = known.find(|certificate| certificate.serial == *serial).cloned() {
            return self.certificate(&shown, &certificate);
        }

        self.lists.add_serial(serial);
        self.write(&shown, &shown, std::slice::from_ref(serial))?;
        complain(
            "warning: the directory knows no certificate with this serial, so check it, and revoke its owner by name \
             too",
        );
        Ok(())
    }

    fn write(&self, target: &str, what: &str, serials: &[Serial]) -> Result<(), Failure> {
        self.dir.write_revocation_lists(&self.lists)?;
        let crl = self.dir.crl_file().display().to_string();
        let serials: Vec<_> = serials.iter().map(Serial::to_string).collect();
        let text = format!("added {what} to {crl}\ngive that file to all nodes and clients");
        self.output.result(text, &json!({ "cert": target, "crl": crl, "serials": serials }));
        Ok(())
    }

    /// The known certificates with which an identity still gets in.
    fn unrevoked(&self, owner: &str) -> Vec<&Record> {
        let own = self.records.iter().filter(|record| record.certificate.owner() == Some(owner));
        own.filter(|record| self.is_accepted(&record.certificate)).collect()
    }

    fn is_accepted(&self, certificate: &Certificate) -> bool {
        !certificate.has_expired() && self.is_trusted(certificate) && !self.lists.contains(certificate)
    }

    fn is_trusted(&self, certificate: &Certificate) -> bool {
        self.trusted.iter().any(|ca| certificate.is_signed_by(ca))
    }

    /// Warns of the ways in which an identity can get in although all its known certificates are revoked.
    fn warn_of_gaps(&self, owner: &str) {
        let dir = self.dir.path();
        let own: Vec<_> = self.records.iter().filter(|record| record.certificate.owner() == Some(owner)).collect();

        let is_tracked = |ca: &Certificate| self.records.iter().any(|it| it.is_tracked && it.certificate == *ca);
        let has_untracked = own.iter().any(|record| !record.is_tracked && self.is_trusted(&record.certificate));
        if has_untracked || !self.trusted.iter().all(is_tracked) {
            complain(format_args!(
                "warning: {owner} may have certificates that this directory does not know: zraft up to 0.4.0 and other \
                 tools keep no copy of those that they replace. Revoke each by its file or its serial. If you have \
                 neither, run `{}`, and follow its steps",
                command(dir, "ca --replace")
            ));
        }

        let is_client = own.iter().any(|record| matches!(record.certificate.role, Some(Role::Client(_))));
        if is_client && TlsFiles::in_folder(dir, TOKEN).cert.exists() {
            complain(format_args!(
                "warning: any tokens of {owner} stay valid; `{}` ends all tokens",
                command(dir, "token-key --replace")
            ));
        }
        self.warn_of_issuers(owner);
    }

    fn warn_of_issuers(&self, owner: &str) {
        let has_issuer = self.records.iter().any(|it| it.certificate.is_issuer && self.is_accepted(&it.certificate));
        if has_issuer && owner.parse::<NodeAddr>().is_ok() {
            complain(format_args!(
                "warning: a node that has had an issuer signs new certificates for itself. To lock it out, run `{}`, \
                 and then revoke each issuer that it has had",
                command(self.dir.path(), "issuer --replace")
            ));
        }
    }
}

fn listing(records: &[&Record]) -> String {
    let line = |record: &&Record| format!("\n  {}, until {}", record.path.display(), record.certificate.end());
    records.iter().map(line).collect()
}
