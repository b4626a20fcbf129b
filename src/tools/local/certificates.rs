//! Issues the certificates of a local cluster, and renews them and their CA when they are old.

use std::path::Path;

use crate::tools::cert_dir::ca_dir::CaDir;
use crate::tools::cert_dir::records::certificate_in;
use crate::tools::cert_dir::{CertDirError, OverwritePolicy, read_pem};
use crate::transport::issue::certificate::Certificate;
use crate::transport::{Role, TlsFiles};

/// How long certificates and tokens are valid.
pub(super) const DAYS: u32 = 365;

/// A certificate is renewed if it or its CA ends sooner, so that a long run does not outlast it.
const MIN_DAYS_LEFT: u32 = DAYS / 2;

/// Returns the files called `name`, with a certificate for a node or an administrator.
pub(super) fn provide(certs: &Path, name: &str, role: &Role) -> Result<TlsFiles, CertDirError> {
    let files = TlsFiles::in_folder(certs, name);
    let existing = certificate_in(&files.cert);
    if existing.as_ref().is_some_and(|certificate| lasts(certificate, &files.ca)) {
        return Ok(files);
    }

    match issue(certs, name, role, existing.as_ref()) {
        // The user may have brought certificates without the key of their CA.
        Err(error) if existing.is_some_and(|certificate| certificate.lasts(0)) => {
            tracing::warn!(%error, "cannot renew {}", files.cert.display());
            Ok(files)
        }
        issued => issued,
    }
}

fn lasts(certificate: &Certificate, ca_file: &Path) -> bool {
    let cas = read_pem(ca_file).ok().and_then(|pem| Certificate::all(&pem)).unwrap_or_default();
    certificate.lasts(MIN_DAYS_LEFT) && cas.iter().any(|ca| ca.lasts(MIN_DAYS_LEFT) && certificate.is_signed_by(ca))
}

fn issue(certs: &Path, name: &str, role: &Role, existing: Option<&Certificate>) -> Result<TlsFiles, CertDirError> {
    let dir = CaDir::lock(certs)?;
    if !dir.authority().is_ok_and(|authority| authority.parsed().lasts(MIN_DAYS_LEFT)) {
        dir.new_ca(10 * DAYS, OverwritePolicy::Replace)?;
    }

    let authority = dir.authority()?;
    let issued = if let Role::Node(node) = role {
        let mut hosts = existing.map(|certificate| certificate.hosts.clone()).unwrap_or_default();
        hosts.retain(|host| host != node.host());
        authority.issue_node(node, &hosts, DAYS)?
    } else {
        authority.issue_admin(name, DAYS)?
    };
    dir.store(name, &issued, OverwritePolicy::Replace)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::SystemTime;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

    use super::*;
    use crate::transport::Credentials;

    /// Writes a CA and a node's certificate that end in these years.
    fn old_directory(ca_end: i32, node_end: i32) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let save = |name: &str, pem: String| fs::write(dir.path().join(name), pem).unwrap();

        let mut ca = CertificateParams::default();
        ca.distinguished_name.push(DnType::CommonName, "zraft CA");
        ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        ca.not_after = date_time_ymd(ca_end, 1, 1);
        let ca_key = KeyPair::generate().unwrap();
        save("ca.pem", ca.self_signed(&ca_key).unwrap().pem());
        save("ca-key.pem", ca_key.serialize_pem());

        let mut node = CertificateParams::new(["db.example".to_owned()]).unwrap();
        node.not_after = date_time_ymd(node_end, 1, 1);
        let key = KeyPair::generate().unwrap();
        save("node.pem", node.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap().pem());
        save("node-key.pem", key.serialize_pem());
        dir
    }

    #[test]
    fn old_certificates_and_cas_are_renewed_once() {
        let role = Role::Node("127.0.0.1:7400".parse().unwrap());
        for (ca_end, node_end) in [(2200, 2001), (2001, 2001), (2001, 2200)] {
            let dir = old_directory(ca_end, node_end);
            let ca_key = || fs::read(dir.path().join("ca-key.pem")).unwrap();
            let old_key = ca_key();

            let files = provide(dir.path(), "node", &role).unwrap();
            assert_eq!(Credentials::load(&files).unwrap().objection(SystemTime::now()), None);
            assert_eq!(ca_key() == old_key, ca_end == 2200);
            let renewed = certificate_in(&files.cert).unwrap();
            assert_eq!(renewed.hosts, ["127.0.0.1", "db.example"]);

            provide(dir.path(), "node", &role).unwrap();
            assert_eq!(certificate_in(&files.cert), Some(renewed));
        }
    }
}
