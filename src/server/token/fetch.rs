//! Fetches an issuer's keys over HTTPS, from the URL of its key set or by OpenID Connect Discovery.
//!
//! An attacker who can alter the response can impersonate all of the issuer's clients. Plain HTTP is therefore allowed
//! only on loopback, and an HTTPS response can never lead to it. Each fetch is bounded in time, size and redirects.

use std::fmt;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::{Body as _, Incoming};
use hyper::{Request, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::keys::{KeySet, MAX_KEY_SET_BYTES};
use crate::util::https;
use crate::util::permission;
use crate::util::task;
use crate::util::text::shorten;
use crate::util::text_file;

/// Timeout for one fetch, including discovery and redirects.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// How long one of a host's addresses may take to accept the connection before the next is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of redirects for one document.
const MAX_REDIRECTS: usize = 3;

/// Maximum length of a URL, in bytes.
const MAX_URL_BYTES: usize = 2_048;

/// Appended to an issuer's URL to locate its metadata (OpenID Connect Discovery, section 4).
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// Keys that an issuer publishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RemoteKeys {
    /// The URL of the key set, or of the metadata that points to it.
    pub(crate) url: KeyUrl,
    /// If `url` points to metadata, the issuer that the metadata must describe.
    pub(crate) discovered_issuer: Option<String>,
    /// A PEM file with the CAs to trust instead of the system's.
    pub(crate) ca: Option<PathBuf>,
    /// How often the keys are fetched.
    pub(crate) refresh: Duration,
}

/// A URL from which keys may be fetched: HTTPS, or plain HTTP on loopback. It contains only printable ASCII.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyUrl(Uri);

enum Fetched {
    Document(Vec<u8>),
    Redirect(String),
}

impl RemoteKeys {
    /// Fetches the keys.
    ///
    /// # Errors
    /// A message that names the URL and the problem.
    pub(crate) async fn fetch(&self) -> Result<KeySet, String> {
        let fetching = async {
            let url = match &self.discovered_issuer {
                Some(issuer) => self.discover(issuer).await?,
                None => self.url.clone(),
            };
            let (url, document) = self.get(url).await?;
            KeySet::from_published(&document).map_err(|reason| format!("{url}: {reason}"))
        };
        let too_slow = |_| format!("{}: the keys did not arrive within {} s", self.url, FETCH_TIMEOUT.as_secs());
        tokio::time::timeout(FETCH_TIMEOUT, fetching).await.map_err(too_slow)?
    }

    /// Checks that there are CAs to trust, if any are needed. Blocks on the file system.
    pub(super) fn check_roots(&self) -> Result<(), String> {
        if self.url.is_https() || self.ca.is_some() { roots(self.ca.as_deref()).map(drop) } else { Ok(()) }
    }

    /// Finds the URL of the key set in the issuer's metadata.
    async fn discover(&self, issuer: &str) -> Result<KeyUrl, String> {
        let (url, document) = self.get(self.url.clone()).await?;
        let metadata: Value = serde_json::from_slice(&document).unwrap_or_default();
        let (Some(found), Some(keys)) = (metadata["issuer"].as_str(), metadata["jwks_uri"].as_str()) else {
            return Err(format!("{url}: expected JSON with the members `issuer` and `jwks_uri`; set `keys_url`"));
        };
        if found != issuer {
            return Err(format!("{url}: it describes the issuer '{}', not '{issuer}'", printable(found)));
        }
        url.follow(keys).map_err(|reason| format!("{url}: {reason}"))
    }

    /// Returns a document, and the URL at which it was found.
    async fn get(&self, mut url: KeyUrl) -> Result<(KeyUrl, Vec<u8>), String> {
        for _ in 0..=MAX_REDIRECTS {
            let at_url = |reason| format!("{url}: {reason}");
            match self.request(&url).await.map_err(at_url)? {
                Fetched::Document(document) => return Ok((url, document)),
                Fetched::Redirect(location) => url = url.follow(&location).map_err(at_url)?,
            }
        }
        Err(format!("{url}: there are more than {MAX_REDIRECTS} redirects"))
    }

    async fn request(&self, url: &KeyUrl) -> Result<Fetched, String> {
        if !url.is_https() {
            return exchange(connect(url).await?, url).await;
        }
        // Read each time, so that a new CA needs no restart.
        let ca = self.ca.clone();
        let roots = task::spawn_blocking(move || roots(ca.as_deref())).await.map_err(describe)??;
        let connector = TlsConnector::from(Arc::new(https::client_config(roots)));
        let name = ServerName::try_from(url.host().to_owned()).map_err(describe)?;
        let stream = connector.connect(name, connect(url).await?).await;
        exchange(stream.map_err(|error| format!("TLS failed: {error}; a private CA needs the setting `ca`"))?, url)
            .await
    }
}

impl KeyUrl {
    /// The URL of an issuer's metadata.
    pub(crate) fn of_metadata(issuer: &str) -> Result<Self, String> {
        let issuer: Self = issuer.parse()?;
        format!("{}{DISCOVERY_PATH}", issuer.to_string().trim_end_matches('/')).parse()
    }

    fn is_https(&self) -> bool {
        self.0.scheme_str() == Some("https")
    }

    /// The name or IP address, without brackets.
    fn host(&self) -> &str {
        self.0.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    /// The host, and the port if one is written.
    fn authority(&self) -> &str {
        self.0.authority().map_or("", |authority| authority.as_str())
    }

    /// Resolves a reference from this URL's response (RFC 3986, section 5.2).
    fn follow(&self, reference: &str) -> Result<Self, String> {
        let (scheme, authority) = (self.0.scheme_str().unwrap_or_default(), self.authority());
        let has_scheme = reference.split(['/', '?', '#']).next().is_some_and(|first| first.contains(':'));
        let directory = self.0.path().rsplit_once('/').map_or("", |(directory, _)| directory);
        let base = match reference {
            _ if has_scheme => String::new(),
            _ if reference.starts_with("//") => format!("{scheme}:"),
            _ if reference.starts_with('/') => format!("{scheme}://{authority}"),
            _ if reference.starts_with('?') => format!("{scheme}://{authority}{}", self.0.path()),
            _ => format!("{scheme}://{authority}{directory}/"),
        };
        let next: Self = (base + reference).parse()?;
        if self.is_https() && !next.is_https() {
            return Err(format!("it leads from HTTPS to {next}"));
        }
        Ok(next)
    }
}

impl FromStr for KeyUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refused = |reason: &str| format!("'{}' {reason}", printable(text));
        let malformed = || refused("is not a URL like https://login.example/keys");
        let url = Self(text.parse().map_err(|_| malformed())?);
        let host = url.0.host().unwrap_or_default();
        // This also refuses a user and a password, which would end up in logs.
        let is_host_and_port = match url.0.port() {
            Some(port) => url.authority() == format!("{host}:{}", port.as_str()),
            None => url.authority() == host,
        };
        if text.len() > MAX_URL_BYTES || !text.is_ascii() || host.is_empty() || !is_host_and_port {
            return Err(malformed());
        }
        let is_loopback = host == "localhost" || url.host().parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        match url.0.scheme_str() {
            Some("https") => Ok(url),
            Some("http") if is_loopback => Ok(url),
            Some("http") => Err(refused("must use HTTPS: plain HTTP is allowed on loopback only")),
            _ => Err(malformed()),
        }
    }
}

impl fmt::Display for KeyUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The CAs in a file, or else those of the system. Blocks on the file system.
fn roots(ca: Option<&Path>) -> Result<RootCertStore, String> {
    let Some(path) = ca else {
        let (roots, _) = https::system_roots();
        let none = "this system has no root certificates: install them (ca-certificates), or set the issuer's `ca`";
        return if roots.is_empty() { Err(none.to_owned()) } else { Ok(roots) };
    };
    let unusable = |reason: &str| format!("the CA file {} cannot be used: {reason}", path.display());
    let bytes = std::fs::read(path).map_err(|error| unusable(&permission::explain(path, error).to_string()))?;
    let pem = text_file::decode_pem(&bytes).map_err(unusable)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
    if roots.is_empty() { Err(unusable("it has no certificate in PEM")) } else { Ok(roots) }
}

async fn connect(url: &KeyUrl) -> Result<TcpStream, String> {
    let port = url.0.port_u16().unwrap_or(if url.is_https() { 443 } else { 80 });
    let addresses = tokio::net::lookup_host((url.host(), port)).await.map_err(describe)?;
    // A name server could give `localhost` any address.
    let is_allowed = |address: &SocketAddr| url.is_https() || address.ip().is_loopback();
    let mut failure = "the host has no usable address".to_owned();
    for address in addresses.filter(is_allowed) {
        match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => failure = format!("cannot connect to {address}: {error}"),
            Err(_) => failure = format!("{address} does not answer"),
        }
    }
    Err(failure)
}

/// Sends one request on a new connection.
async fn exchange(stream: impl AsyncRead + AsyncWrite + Unpin, url: &KeyUrl) -> Result<Fetched, String> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(describe)?;
    let query = url.0.query().map(|query| format!("?{query}")).unwrap_or_default();
    let request = Request::get(format!("{}{query}", url.0.path()))
        .header(header::HOST, url.authority())
        .header(header::ACCEPT, "application/json, application/jwk-set+json")
        .header(header::USER_AGENT, concat!("zraft/", env!("CARGO_PKG_VERSION")))
        .body(String::new())
        .map_err(describe)?;
    let mut answer = pin!(async {
        let response = sender.send_request(request).await.map_err(describe)?;
        let location = response.headers().get(header::LOCATION).and_then(|location| location.to_str().ok());
        match (response.status(), location) {
            (StatusCode::OK, _) => read_body(response.into_body()).await.map(Fetched::Document),
            (status, Some(location)) if status.is_redirection() => Ok(Fetched::Redirect(location.to_owned())),
            (status, _) => Err(format!("the answer has status {status}")),
        }
    });
    tokio::select! {
        answer = &mut answer => return answer,
        // The response future still yields what was read before the connection ended, or the error.
        _ = connection => {}
    }
    answer.await
}

async fn read_body(mut body: Incoming) -> Result<Vec<u8>, String> {
    let mut document = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let data = frame.map_err(describe)?.into_data().unwrap_or_default();
        if document.len() + data.len() > MAX_KEY_SET_BYTES {
            return Err(format!("the answer has more than {MAX_KEY_SET_BYTES} bytes"));
        }
        document.extend_from_slice(&data);
    }
    Ok(document)
}

fn describe(error: impl std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |source| format!("{error}: {source}"))
}

/// Makes another server's text safe for a log line.
fn printable(text: &str) -> impl fmt::Display {
    shorten(text, MAX_URL_BYTES).escape_debug()
}

#[cfg(test)]
mod tests;
