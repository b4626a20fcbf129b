//! Connects to nodes that are given, or that the environment names.

use std::ffi::OsString;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use futures_util::future::select_ok;

use super::target::retry_until;
use super::{Error, ErrorKind, Result, Zraft};
use crate::client::boxed::SyncFuture;
use crate::client::fleet::Nodes;
use crate::client::{Client, SessionOptions};
use crate::transport::{Credentials, TlsError, TlsFiles};
use crate::types::NodeAddr;
use crate::util::text::plain;

/// The name of the certificate that is used unless another is chosen.
pub(crate) const DEFAULT_IDENTITY: &str = "admin";

/// Connects with the environment variables that the command line reads.
///
/// | variable | meaning | default |
/// |---|---|---|
/// | `ZRAFT_NODES` | some nodes, as for [`connect`] | the tunnel's node |
/// | `ZRAFT_CERTS` | the directory with `ca.pem`, `NAME.pem`, `NAME-key.pem` and any `crl.pem` | `certs` |
/// | `ZRAFT_IDENTITY` | that `NAME` | `admin`, or else the `tls.crt` of a Kubernetes Secret |
/// | `ZRAFT_TUNNEL` | the `host:port` of a node's TCP tunnel, where UDP is blocked | none |
///
/// The [client](Client) reads the files again when they change.
///
/// # Errors
/// [`ErrorKind::Config`] if a variable or a certificate is missing or wrong, and the errors of [`connect`].
pub async fn connect_from_env() -> Result<Zraft> {
    reach_any_node(from_env()?).await
}

/// Connects to nodes, which are written `host:port` and separated by commas. In a fleet, any node leads to all
/// clusters. Otherwise, name all nodes.
///
/// ```no_run
/// # async fn example() -> zraft::Result<()> {
/// use zraft::{Credentials, TlsFiles};
///
/// let credentials = Credentials::load(&TlsFiles::in_folder("certs".as_ref(), "alice"))?;
/// let zraft = zraft::connect("10.0.0.1:7400,10.0.0.2:7400", credentials).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// [`ErrorKind::Unavailable`] if no node answers within about ten seconds. [`ErrorKind::Config`] or
/// [`ErrorKind::Denied`] if either side refuses the other's certificate.
pub async fn connect(nodes: impl AsRef<str>, credentials: Credentials) -> Result<Zraft> {
    reach_any_node(from_list(nodes.as_ref(), credentials)?).await
}

fn from_list(nodes: &str, credentials: Credentials) -> Result<Zraft> {
    let nodes = parse("the list of nodes", nodes)?;
    Ok(Zraft::new(Client::new(credentials)?, nodes))
}

fn from_env() -> Result<Zraft> {
    from_variables(|name| std::env::var_os(name))
}

pub(super) fn from_variables(lookup: impl Fn(&str) -> Option<OsString>) -> Result<Zraft> {
    // Unit files and container definitions often set a variable to nothing.
    let variable = |name| lookup(name).filter(|value| !plain(&value.to_string_lossy()).is_empty());
    let string = |name| variable(name).map(|value| plain(&value.to_string_lossy()).to_owned());

    let tunnel = string(Client::TUNNEL_VARIABLE);
    let tunnel: Option<NodeAddr> = tunnel.map(|address| parse(Client::TUNNEL_VARIABLE, &address)).transpose()?;
    let nodes = match (string(Nodes::VARIABLE), &tunnel) {
        (Some(nodes), _) => parse(Nodes::VARIABLE, &nodes)?,
        (None, Some(tunnel)) => Nodes::from(tunnel.clone()),
        (None, None) => {
            let message = "ZRAFT_NODES is not set: set it to the nodes' addresses, as host:port, separated by commas";
            return Err(Error::new(ErrorKind::Config, message));
        }
    };

    let certs = PathBuf::from(variable("ZRAFT_CERTS").unwrap_or_else(|| "certs".into()));
    let certs = certs.to_str().filter(|_| !certs.exists()).map_or(certs.as_path(), |text| Path::new(plain(text)));
    let identity = string("ZRAFT_IDENTITY").unwrap_or_else(|| DEFAULT_IDENTITY.to_owned());
    let credentials = load_identity(certs, &identity).map_err(|error| {
        Error::from(error).with_advice("set the directory with ZRAFT_CERTS, and the certificate with ZRAFT_IDENTITY")
    })?;

    let client = match tunnel {
        Some(address) => Client::with_tunnel(credentials, address)?,
        None => Client::new(credentials)?,
    };
    Ok(Zraft::new(client, nodes))
}

/// Loads the certificate with this name, and the revocation lists of its directory.
pub(crate) fn load_identity(directory: &Path, name: &str) -> Result<Credentials, TlsError> {
    Credentials::load_with_revocations(&identity_files(directory, name))
}

/// Returns the files of the certificate with this name. A Secret of Kubernetes has one certificate without a name,
/// which never stands in for one that the user has chosen.
pub(crate) fn identity_files(directory: &Path, name: &str) -> TlsFiles {
    let named = TlsFiles::in_folder(directory, name);
    let [ca, cert, key] = ["ca.crt", "tls.crt", "tls.key"].map(|file| directory.join(file));
    if name == DEFAULT_IDENTITY && !named.cert.exists() && cert.exists() {
        return TlsFiles { ca, cert, key, crl: None };
    }
    named
}

fn parse<T: FromStr<Err: Display>>(origin: &str, value: &str) -> Result<T> {
    value.parse().map_err(|error| Error::new(ErrorKind::Config, format!("in {origin}, {error}")))
}

#[inline(never)]
fn reach_any_node(zraft: Zraft) -> SyncFuture<'static, Result<Zraft>> {
    Box::pin(async move {
        let attempt = || async {
            let dial = |node| Box::pin(zraft.client().node_connection(node, Client::SILENCE_TIMEOUT));
            let first = select_ok(zraft.nodes().as_slice().iter().map(dial));
            first.await.map(drop).map_err(Error::of_read)
        };
        retry_until(tokio::time::Instant::now() + SessionOptions::default().request_timeout, attempt).await?;
        Ok(zraft)
    })
}
