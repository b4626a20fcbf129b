//! What the clients of servers other than nodes share: identity providers, endpoints and object stores.
//!
//! Their HTTP clients differ on purpose. `token` checks each address before it connects and reads one small document,
//! while `archive` pools connections and watches the progress of long transfers.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hyper::body::Body;
use hyper_util::client::legacy::connect::Connect;
use hyper_util::client::legacy::{Builder, Client};
use rustls::{ClientConfig, RootCertStore};
use tokio::time::Instant;

use crate::util::tls_provider::provider_with_p384;

/// How long a pool takes new requests. Only a new connection resolves its host, and a busy one never closes.
const MAX_POOL_AGE: Duration = Duration::from_secs(60);

/// A pool of HTTP connections that follows changes of DNS, by starting empty from time to time. Requests in flight
/// finish on their old connections, which then close.
#[derive(Debug)]
pub(crate) struct RenewedPool<C, B> {
    builder: Builder,
    connector: C,
    current: Mutex<(Client<C, B>, Instant)>,
}

impl<C: Connect + Clone, B: Body<Data: Send> + Send> RenewedPool<C, B> {
    pub(crate) fn new(builder: Builder, connector: C) -> Self {
        let current = Mutex::new((builder.build(connector.clone()), Instant::now()));
        Self { builder, connector, current }
    }

    /// Returns the client for one request.
    pub(crate) fn client(&self) -> Client<C, B> {
        let (client, built_at) = &mut *self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if built_at.elapsed() >= MAX_POOL_AGE {
            *client = self.builder.build(self.connector.clone());
            *built_at = Instant::now();
        }
        client.clone()
    }
}

/// Loads the system's root certificates, or those in `SSL_CERT_FILE`. Also returns the first error, which can explain
/// why there are none. Blocks on the file system.
pub(crate) fn system_roots() -> (RootCertStore, Option<rustls_native_certs::Error>) {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    (roots, found.errors.into_iter().next())
}

/// The settings of a client that trusts these CAs, and has no certificate of its own.
pub(crate) fn client_config(roots: RootCertStore) -> ClientConfig {
    ClientConfig::builder_with_provider(provider_with_p384())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth()
}

#[cfg(test)]
mod tests {
    use std::future::{Ready, ready};
    use std::io;
    use std::sync::Arc;
    use std::task::{Context, Poll};

    use bytes::Bytes;
    use http_body_util::{BodyExt as _, Empty};
    use hyper::Uri;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Hands out prepared connections, as if the host had another address each time.
    #[derive(Clone)]
    struct MovingHost(Arc<Mutex<Vec<TcpStream>>>);

    impl tower_service::Service<Uri> for MovingHost {
        type Response = TokioIo<TcpStream>;
        type Error = io::Error;
        type Future = Ready<io::Result<Self::Response>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Uri) -> Self::Future {
            ready(self.0.lock().unwrap().pop().map(TokioIo::new).ok_or_else(|| io::Error::other("no more addresses")))
        }
    }

    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    async fn receive(server: &mut TcpStream) {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(server.read_u8().await.unwrap());
        }
    }

    async fn respond(server: &mut TcpStream, name: &str) {
        server.write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n{name}").as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn a_busy_pool_moves_to_a_new_address_and_finishes_its_requests() {
        let (to_old, mut old) = connection().await;
        let (to_new, mut new) = connection().await;
        let host = MovingHost(Arc::new(Mutex::new(vec![to_new, to_old])));
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_idle_timeout(None::<Duration>);
        let pool = RenewedPool::<_, Empty<Bytes>>::new(builder, host);
        let get = || {
            let response = pool.client().get(Uri::from_static("http://partner.test/"));
            tokio::spawn(async { response.await.unwrap().into_body().collect().await.unwrap().to_bytes() })
        };

        let scenario = async {
            let in_flight = get();
            receive(&mut old).await;
            tokio::time::pause();
            tokio::time::advance(MAX_POOL_AGE).await;
            tokio::time::resume();

            let later = get();
            receive(&mut new).await;
            respond(&mut old, "old").await;
            respond(&mut new, "new").await;
            assert_eq!([in_flight.await.unwrap(), later.await.unwrap()], ["old", "new"]);

            // A pool that was kept would keep this connection too.
            assert_eq!(old.read(&mut [0]).await.unwrap(), 0);
        };
        tokio::time::timeout(2 * MAX_POOL_AGE, scenario).await.expect("the old connection is still in use");
    }
}
