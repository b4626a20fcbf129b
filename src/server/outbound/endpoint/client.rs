//! The connections to an endpoint, and the CAs that they trust.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http_body_util::Full;
use hyper::Uri;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep};

use crate::server::outbound::secrets::MAX_AGE;
use crate::util::https::{RenewedPool, client_config, system_roots};
use crate::util::task;
use crate::util::text_file;

/// Servers close idle connections after 5 s or more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// How long an address may be silent before the next is tried too (RFC 8305, 5).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Maximum number of addresses of a host that are tried.
const MAX_ADDRESSES: usize = 32;

/// The most headers of a response that can be parsed, and their size in bytes. Far fewer are stored.
const MAX_PARSED_HEADERS: usize = 4_096;
const MAX_PARSED_HEADER_BYTES: usize = 2 << 20;

type HttpClient = Client<HttpsConnector<Connector>, Full<Bytes>>;

/// A pool of connections, which is replaced when its file of CAs changes.
#[derive(Debug)]
pub(super) struct Connections {
    ca_file: Option<PathBuf>,
    max_idle: usize,
    pool: Mutex<Pool>,
}

#[derive(Debug)]
struct Pool {
    clients: RenewedPool<HttpsConnector<Connector>, Full<Bytes>>,
    roots: RootCertStore,
    read_at: Instant,
}

/// Opens TCP connections. hyper's own connector divides a timeout among a host's addresses, so it either waits long for
/// a silent one, or gives up on a distant one.
#[derive(Clone, Debug)]
pub(super) struct Connector;

impl Connections {
    /// Blocks on the file system.
    pub(super) fn new(ca_file: Option<PathBuf>, may_use_tls: bool, max_idle: usize) -> Result<Self, String> {
        let roots = match &ca_file {
            Some(path) => read_roots(path)?,
            None if may_use_tls => Some(system_roots().0)
                .filter(|roots| !roots.is_empty())
                .ok_or("this system has no root certificates: install them, or name a PEM file in ca_file")?,
            None => RootCertStore::empty(),
        };
        Ok(Self { ca_file, max_idle, pool: Mutex::new(Pool::new(roots, max_idle)) })
    }

    /// A client with the current CAs. While their file cannot be read, the last ones stay.
    pub(super) async fn client(&self) -> HttpClient {
        let pool = || self.pool.lock().unwrap_or_else(PoisonError::into_inner);
        let is_fresh = pool().read_at.elapsed() < MAX_AGE;
        let Some(path) = self.ca_file.clone().filter(|_| !is_fresh) else { return pool().clients.client() };

        pool().read_at = Instant::now();
        let read = task::spawn_blocking(move || read_roots(&path)).await;
        let mut pool = pool();
        match read {
            Ok(Ok(roots)) if roots.roots != pool.roots.roots => *pool = Pool::new(roots, self.max_idle),
            Ok(Err(reason)) => tracing::warn!("{reason}; the node keeps the CAs that it read last"),
            _ => {}
        }
        pool.clients.client()
    }
}

impl Pool {
    fn new(roots: RootCertStore, max_idle: usize) -> Self {
        let https = HttpsConnectorBuilder::new().with_tls_config(client_config(roots.clone()));
        let connector = https.https_or_http().enable_http1().wrap_connector(Connector);

        let mut client = Client::builder(TokioExecutor::new());
        client.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT).pool_max_idle_per_host(max_idle);
        client.http1_max_headers(MAX_PARSED_HEADERS).http1_max_buf_size(MAX_PARSED_HEADER_BYTES);
        Self { clients: RenewedPool::new(client, connector), roots, read_at: Instant::now() }
    }
}

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("https") { 443 } else { 80 });
        Box::pin(async move {
            let addresses = alternate_families(lookup_host((host, port)).await?.collect());
            let stream = connect_to_any(addresses, TcpStream::connect).await?;
            stream.set_nodelay(true)?;
            Ok(TokioIo::new(stream))
        })
    }
}

/// Alternates between IPv6 and IPv4, since a whole family can be broken.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut counts = [0_usize; 2];
    let mut ranked = Vec::new();
    for address in addresses {
        let count = &mut counts[usize::from(address.is_ipv6())];
        *count += 1;
        ranked.push((*count, address));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().take(MAX_ADDRESSES).map(|(_, address)| address).collect()
}

/// Returns the first connection that succeeds. A failure or a delay starts the next address.
async fn connect_to_any<T, F>(addresses: Vec<SocketAddr>, connect: impl Fn(SocketAddr) -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let mut untried = addresses.into_iter();
    let mut connecting = FuturesUnordered::new();
    let mut first_error = None;
    loop {
        connecting.extend(untried.next().map(&connect));
        tokio::select! {
            ended = connecting.next() => match ended {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(error)) => first_error = first_error.or(Some(error)),
                None => return Err(first_error.unwrap_or_else(|| io::Error::other("the host has no address"))),
            },
            () = sleep(NEXT_ADDRESS_DELAY), if untried.len() > 0 => {}
        }
    }
}

fn read_roots(path: &Path) -> Result<RootCertStore, String> {
    let read = || {
        let pem = text_file::decode_pem(&std::fs::read(path).map_err(|error| error.to_string())?)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
        if roots.is_empty() { Err("it has no certificate in PEM".to_owned()) } else { Ok(roots) }
    };
    read().map_err(|reason| format!("ca_file {} cannot be used: {reason}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_delays_the_next_briefly_and_a_slow_one_is_not_given_up() {
        // No socket is opened. The port is the time to connect in milliseconds, and 0 refuses.
        let connect = |address: SocketAddr| async move {
            sleep(Duration::from_millis(address.port().into())).await;
            if address.port() == 0 { Err(io::Error::other("refused")) } else { Ok(address.port()) }
        };
        for (ports, winner, took_ms) in
            [([60_000, 0, 10], Some(10), 260), ([900, 60_000, 800], Some(900), 900), ([0, 0, 0], None, 0)]
        {
            let began_at = Instant::now();
            let addresses = ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
            assert_eq!(connect_to_any(addresses.into(), connect).await.ok(), winner);
            assert_eq!(began_at.elapsed().as_millis(), took_ms);
        }
    }

    #[test]
    fn the_second_address_is_of_the_other_family() {
        let [a, b, c] = ["[::1]:1", "[::1]:2", "127.0.0.1:3"].map(|it| it.parse::<SocketAddr>().unwrap());
        assert_eq!(alternate_families(vec![a, b, c]), [a, c, b]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_cas_follow_their_file_and_outlast_a_broken_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.pem");
        let new_ca = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap().cert.pem();
        std::fs::write(&path, new_ca()).unwrap();
        let connections = Connections::new(Some(path.clone()), true, 1).unwrap();

        for contents in [new_ca() + &new_ca(), String::new()] {
            std::fs::write(&path, contents).unwrap();
            tokio::time::advance(MAX_AGE).await;
            connections.client().await;
            assert_eq!(connections.pool.lock().unwrap().roots.len(), 2);
        }
    }
}
