//! `zraft cert`: creates a certificate authority (CA) and certificates for nodes and clients, as PEM files in one
//! directory.

mod ca;
mod issuer;
mod previous;
mod revoke;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;

use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::operate::node::cert::previous::Previous;
use crate::server::node::path_parser;
use crate::server::token::SigningKey;
use crate::tools::cert_dir::ca_dir::CaDir;
use crate::tools::cert_dir::{CA, CertDirError, DEFAULT_DIR, OverwritePolicy, TOKEN, command, file_name, store};
use crate::transport::issue::CertificateAuthority;
use crate::transport::{PermittedHosts, TlsFiles};
use crate::types::NodeAddr;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Cert {
    /// Create a CA. Keep its key secret: it can issue certificates for nodes, administrators and clients.
    Ca {
        /// Replace the CA by one with a new key. The earlier one stays trusted, and can still revoke its certificates.
        #[arg(long)]
        replace: bool,
        /// Create no CA, but stop trusting those that --replace has replaced.
        #[arg(long, conflicts_with_all = ["replace", "days"])]
        retire: bool,
        #[command(flatten)]
        dir: CertDir,
        /// Validity in days.
        #[arg(long, default_value_t = 3650)]
        days: u32,
    },
    /// Create issuer.pem, with which nodes sign and renew their own certificates (setting `issuer`). Keep it secret.
    Issuer {
        /// Let the issuer sign only for this domain with its subdomains, IP address, or network such as 10.0.0.0/8. May
        /// be repeated. Without it, --replace keeps the limits of the earlier issuer.
        #[arg(long = "permit", value_name = "HOSTS")]
        permitted: Vec<PermittedHosts>,
        #[command(flatten)]
        renewal: Renewal,
        #[command(flatten)]
        dir: CertDir,
        /// Validity in days.
        #[arg(long, default_value_t = 1825)]
        days: u32,
    },
    /// Create a certificate for a node.
    Node {
        /// The node's advertised address: host:port.
        node: NodeAddr,
        /// An additional host name or IP address of the node. May be repeated. With --replace, it is added to the
        /// names of the existing certificate.
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
        /// Leave out this name of the existing certificate. May be repeated.
        #[arg(long = "drop-host", value_name = "HOST", requires = "replace")]
        dropped: Vec<String>,
        #[command(flatten)]
        renewal: Renewal,
        #[command(flatten)]
        dir: CertDir,
        /// Validity in days.
        #[arg(long, default_value_t = 365)]
        days: u32,
    },
    /// Create a certificate for a client.
    Client {
        /// The client's name.
        name: String,
        /// Allow the client to create clusters and to administer all of them.
        #[arg(long)]
        admin: bool,
        #[command(flatten)]
        renewal: Renewal,
        #[command(flatten)]
        dir: CertDir,
        /// Validity in days.
        #[arg(long, default_value_t = 365)]
        days: u32,
    },
    /// Create the key pair for HTTP bearer tokens. `zraft token` signs with `token-key.pem`, and nodes verify with
    /// `token.pem` (setting `http_token_keys`).
    TokenKey {
        #[command(flatten)]
        renewal: Renewal,
        #[command(flatten)]
        dir: CertDir,
    },
    /// Revoke certificates: add them to the revocation list crl.pem. Every node and client needs that file.
    Revoke {
        /// A client's name or a node's host:port, to revoke all its certificates. Or the PEM file or the hexadecimal
        /// serial of one certificate.
        cert: PathBuf,
        #[command(flatten)]
        dir: CertDir,
    },
    /// Sign the revocation lists in crl.pem again, and merge those of the same CA. Creates the file if it is missing.
    Crl {
        #[command(flatten)]
        dir: CertDir,
    },
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Renewal {
    /// Replace the existing certificate and key. Running nodes reload them automatically.
    #[arg(long)]
    replace: bool,
}

impl Renewal {
    fn previous(&self, dir: &CaDir, name: &str) -> Result<Previous, Failure> {
        if self.replace { Previous::read(&TlsFiles::in_folder(dir.path(), name).cert) } else { Ok(Previous::default()) }
    }

    fn overwrite(&self) -> OverwritePolicy {
        if self.replace { OverwritePolicy::Replace } else { OverwritePolicy::Keep }
    }
}

#[derive(Debug, Args)]
pub(in crate::cli) struct CertDir {
    /// Directory for all certificates and keys.
    #[arg(long = "certs", env = "ZRAFT_CERTS", value_name = "DIR", default_value = DEFAULT_DIR,
        value_parser = path_parser())]
    dir: PathBuf,
}

impl Cert {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Ca { retire: true, dir, .. } => ca::retire(&dir.lock()?, output),
            Self::Ca { replace, retire: false, dir, days } => {
                ca::create(&CaDir::lock(&dir.dir)?, days, Renewal { replace }.overwrite(), output)
            }
            Self::Issuer { permitted, renewal, dir, days } => {
                issuer::create(&dir.lock()?, &permitted, days, renewal.overwrite(), output)
            }
            Self::Node { node, hosts, dropped, renewal, dir, days } => {
                let dir = dir.lock()?;
                let authority = ca::signer(&dir)?;
                let name = file_name(&node);
                let previous = renewal.previous(&dir, &name)?;
                let mut hosts = previous.other_hosts(&node, &hosts, &dropped)?;
                let issued = authority.issue_node(&node, &hosts, days).map_err(CertDirError::from)?;

                let written = dir.store(&name, &issued, renewal.overwrite())?;
                hosts.insert(0, node.host().to_owned());
                report_written(&written, &hosts, output);
                previous.note_if_outlasted(days, output);
                ca::warn_if_outlived(&dir, &authority, &issued.cert_pem);
                Ok(())
            }
            Self::Client { name, admin, renewal, dir, days } => {
                let dir = dir.lock()?;
                let authority = ca::signer(&dir)?;
                // Issuing checks the name, so it comes before the name is used in a path.
                let issue = if admin { CertificateAuthority::issue_admin } else { CertificateAuthority::issue_client };
                let issued = issue(&authority, &name, days).map_err(CertDirError::from)?;
                let previous = renewal.previous(&dir, &name)?;

                report_written(&dir.store(&name, &issued, renewal.overwrite())?, &[], output);
                previous.note_if_outlasted(days, output);
                if previous.is_admin && !admin {
                    complain(format_args!(
                        "warning: {name} was an administrator, and the new certificate is that of an ordinary client; \
                         to keep the role, run this again with --admin"
                    ));
                }
                ca::warn_if_outlived(&dir, &authority, &issued.cert_pem);
                Ok(())
            }
            Self::TokenKey { renewal, dir } => {
                let dir = CaDir::lock(&dir.dir)?;
                let pair = SigningKey::create().map_err(Failure::failed)?;
                report_written(&store(dir.path(), TOKEN, &pair, renewal.overwrite())?, &[], output);
                Ok(())
            }
            Self::Revoke { cert, dir } => revoke::revoke(&dir.lock()?, &cert, output),
            Self::Crl { dir } => revoke::refresh(&dir.lock()?, output),
        }
    }
}

fn report_written(written: &TlsFiles, hosts: &[String], output: Output) {
    let cert = written.cert.display().to_string();
    let key = written.key.display().to_string();
    let mut text = format!("wrote {cert} and {key}");
    let mut json = json!({ "cert": cert, "key": key });
    if !hosts.is_empty() {
        text.push_str(&format!("\nnames: {}", hosts.join(", ")));
        json["hosts"] = json!(hosts);
    }
    output.result(text, &json);
}

impl CertDir {
    pub(in crate::cli) fn path(&self) -> &Path {
        &self.dir
    }

    /// Locks a directory that has a CA.
    fn lock(&self) -> Result<CaDir, Failure> {
        let files = TlsFiles::in_folder(&self.dir, CA);
        if !files.cert.exists() && !files.key.exists() {
            let create = command(&self.dir, "ca");
            return Err(Failure::usage(format!("there is no CA in {}: create one with {create}", self.dir.display())));
        }
        Ok(CaDir::lock(&self.dir)?)
    }
}
