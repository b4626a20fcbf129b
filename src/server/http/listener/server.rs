//! The HTTP listener: accepts connections on the I/O threads, and closes those that are idle or stalled.
//!
//! A connection is closed after a timeout if the client sends no request, does not read the response, or stalls while
//! sending a body. If a client's certificate expires, or new CAs or revocations turn against it, its connection closes
//! after its open requests. Long-lived streams and WebSockets are signalled to end at that point ([`Connection`]).

use std::convert::Infallible;
use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use axum::Router;
use axum::body::Body;
use axum::http::StatusCode;
use futures_util::{FutureExt as _, TryFutureExt as _, future};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::pki_types::CertificateDer;
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_io_timeout::TimeoutStream;
use tower_service::Service as _;

use crate::server::http::caller::Caller;
use crate::server::http::guard;
use crate::server::http::listener::bodies::{RequestBody, ResponseBody};
use crate::server::http::listener::connections::{Connection, MAX_STREAMS_OF_CONNECTION, no_room};
use crate::server::http::listener::counted::Counted;
use crate::server::http::node::NodeHandle;
use crate::server::http::state::{HttpState, NodeParts};
use crate::server::telemetry::latencies::Latencies;
use crate::sys::clock::{since_epoch, to_ms};
use crate::sys::socket::limit_unsent_bytes;
use crate::transport::{Credentials, HttpsAcceptor, Presence, Role, TransportError, chain_end_s, identity_of};
use crate::util::log_rate_limit::LogRateLimit;
use crate::util::task;

/// Time limit for the TLS handshake, and again for the first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a connection may be idle. This exceeds the timeout of most proxies, so they never reuse a connection that
/// is about to close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// How long a client may leave a response unread.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a request's line and headers, in bytes.
const MAX_HEADER_BYTES: usize = 16 << 10;

/// Maximum number of concurrent requests on an HTTP/2 connection: its live queries, plus calls.
const MAX_STREAMS: u32 = MAX_STREAMS_OF_CONNECTION as u32 + 100;

/// Maximum number of unsent bytes that a socket or an HTTP/2 stream buffers. A live query's result that is still
/// outside these buffers is replaced by a newer one, so a slow client does not have to read through megabytes of stale
/// results.
const MAX_UNSENT_BYTES: u32 = 16 << 10;

/// Length of the accept queue. When another node stops, all its clients arrive at the same time. The kernel can impose
/// a lower limit (`net.core.somaxconn`).
const ACCEPT_BACKLOG: i32 = 4_096;

/// How long the listener waits for open requests when the node stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause after `accept` fails, which usually means that too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How often a connection compares the end of its client's certificate with the clock, which can jump.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The task that serves HTTP. Dropping this stops it.
pub(crate) struct HttpServer {
    state: HttpState,
    control: HttpControl,
    task: Option<JoinHandle<()>>,
}

/// Why the listener could not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("cannot listen on {address}: {source}")]
    Bind { address: SocketAddr, source: io::Error },
    #[error(transparent)]
    Tls(#[from] TransportError),
    #[error(transparent)]
    Socket(#[from] io::Error),
}

/// Reconfigures the running listener. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HttpControl {
    mode: Arc<watch::Sender<Mode>>,
    state: HttpState,
}

#[derive(Clone)]
struct Mode {
    /// `None` for plain HTTP.
    tls: Option<(HttpsAcceptor, Credentials)>,
    is_stopping: bool,
}

/// Tells a connection when it must end.
struct Lifetime {
    mode: watch::Receiver<Mode>,
    /// The certificates that its client has presented.
    chain: Vec<CertificateDer<'static>>,
    /// The last second in which they are valid.
    end_s: u64,
    _presence: Option<Presence>,
}

impl Lifetime {
    fn new(mode: watch::Receiver<Mode>, identity: Option<&Role>, chain: Vec<CertificateDer<'static>>) -> Self {
        let now = SystemTime::now();
        let credentials = mode.borrow().tls.as_ref().map(|(_, credentials)| credentials.clone());
        let presence =
            credentials.zip(identity).and_then(|(own, identity)| own.client_connected(identity, &chain, now));
        Self { mode, end_s: chain_end_s(&chain, now), chain, _presence: presence }
    }

    /// Waits until the listener stops, or no longer accepts the client.
    async fn end(&mut self) {
        loop {
            let left_s = self.end_s.saturating_sub(since_epoch().as_secs());
            let pause = Duration::from_secs(left_s.max(1)).min(EXPIRY_CHECK_INTERVAL);
            let has_changed = tokio::select! {
                changed = self.mode.changed() => match changed {
                    Ok(()) => true,
                    Err(_) => return,
                },
                () = sleep(pause), if !self.chain.is_empty() => false,
            };

            let Mode { tls, is_stopping } = self.mode.borrow().clone();
            let is_refused = tls.is_some_and(|(_, credentials)| {
                credentials.has_outlived(self.end_s, SystemTime::now())
                    || (has_changed && !credentials.accepts_https_client(&self.chain))
            });
            if is_stopping || is_refused {
                return;
            }
        }
    }
}

/// What a connection needs to handle requests.
#[derive(Clone)]
struct Routes {
    router: Router,
    state: HttpState,
}

impl Routes {
    /// Passes a request through the guard to its route, and counts the response.
    fn respond(
        &self,
        request: Request<Incoming>,
        caller: &Caller,
        connection: &Connection,
    ) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> + use<> {
        let open_request = Arc::new(connection.request_begins());
        let mut request = request.map(|body| Body::new(RequestBody::new(body, Arc::clone(&open_request))));
        request.extensions_mut().insert(caller.clone());
        request.extensions_mut().insert(connection.clone());

        // An `async` block would hold the router's large future twice.
        let Self { mut router, state } = self.clone();
        let responding = match guard::rejection(&state, &request) {
            Some(rejection) => future::ok(rejection).left_future(),
            None => router.call(request).right_future(),
        };
        responding.map_ok(move |response| {
            state.status_counts().count_response(&response);
            response.map(|body| ResponseBody::new(body, open_request))
        })
    }
}

impl HttpServer {
    /// Serves these routes. Without `credentials` it serves plain HTTP.
    pub(in crate::server::http) fn start(
        listen: SocketAddr,
        credentials: Option<&Credentials>,
        state: HttpState,
        router: Router,
        runtime: &Handle,
    ) -> Result<Self, StartError> {
        let listener = bind(listen)?;
        let tls = credentials.map(tls_config).transpose()?;
        let address = listener.local_addr()?;
        tracing::info!(%address, tls = tls.is_some(), max_connections = state.connections().max(), "serving HTTP");
        let mode = Arc::new(watch::Sender::new(Mode { tls, is_stopping: false }));
        let control = HttpControl { mode, state: state.clone() };

        let _on_runtime = runtime.enter();
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let task = task::spawn(serve(listener, router, state.clone(), control.mode.subscribe()));
        Ok(Self { state, control, task: Some(task) })
    }

    /// Marks the node as started. Until then, requests get a response saying that it is starting. Must be called on the
    /// node's runtime.
    pub(crate) fn node_started(&self, node: Arc<dyn NodeHandle>, latencies: &Latencies) {
        let runtime = Handle::current();
        self.state.started(NodeParts { node, latencies: latencies.clone(), runtime });
    }

    pub(crate) fn control(&self) -> HttpControl {
        self.control.clone()
    }

    /// Completes the open requests, and stops the listener.
    pub(crate) async fn stop(mut self) {
        let task = self.task.take();
        drop(self);
        if let Some(task) = task
            && task.await.is_err()
        {
            tracing::error!("the HTTP listener panicked");
        }
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.control.mode.send_modify(|mode| mode.is_stopping = true);
    }
}

impl HttpControl {
    /// Uses these credentials for new connections, and closes those whose clients they do not accept.
    pub(crate) fn renew(&self, credentials: &Credentials) -> Result<(), TransportError> {
        if self.mode.borrow().tls.is_some() {
            let tls = tls_config(credentials)?;
            self.mode.send_modify(|mode| mode.tls = Some(tls));
        }
        self.state.renew(credentials);
        Ok(())
    }
}

fn tls_config(credentials: &Credentials) -> Result<(HttpsAcceptor, Credentials), TransportError> {
    let missing = || rustls::Error::General("a server needs a certificate".to_owned());
    Ok((credentials.https_acceptor()?.ok_or_else(missing)?, credentials.clone()))
}

/// Binds the address of the listener.
pub(crate) fn bind(address: SocketAddr) -> Result<TcpListener, StartError> {
    let listen = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(ACCEPT_BACKLOG)?;
        Ok(socket.into())
    };
    listen().map_err(|source| StartError::Bind { address, source })
}

async fn serve(listener: tokio::net::TcpListener, router: Router, state: HttpState, mode: watch::Receiver<Mode>) {
    task::spawn(state.clone().watch_disks());
    task::spawn(state.clone().watch_token_keys());
    let routes = Routes { router, state: state.clone() };
    let (mut log_limit, epoch) = (LogRateLimit::default(), Instant::now());
    let mut stopping = mode.clone();
    let mut stopped = pin!(stopping.wait_for(|mode| mode.is_stopping));
    loop {
        let accepted = tokio::select! {
            _ = &mut stopped => break,
            accepted = listener.accept() => accepted,
        };
        state.connections().after_grace().await;
        let refusal = match accepted {
            Ok((stream, _)) => match state.connections().admit() {
                Some((connection, evicted)) => {
                    task::spawn(serve_connection(stream, routes.clone(), mode.clone(), connection, evicted));
                    continue;
                }
                None => {
                    state.status_counts().count(StatusCode::SERVICE_UNAVAILABLE);
                    if mode.borrow().tls.is_none() {
                        // Best effort: otherwise the client just sees the connection close.
                        let _ = refuse(stream);
                    }
                    "there are too many connections".to_owned()
                }
            },
            Err(error) => {
                sleep(ACCEPT_PAUSE).await;
                error.to_string()
            }
        };
        if let Some(unlogged) = log_limit.admit((), to_ms(epoch.elapsed())) {
            tracing::warn!(reason = refusal, unlogged, "refused an HTTP connection");
        }
    }
    // Connections that are still open after this are dropped with the runtime.
    let _ = timeout(STOP_TIMEOUT, state.connections().all_ended()).await;
}

/// Sends a 503 on a plaintext connection that exceeds the limit, without waiting for its request.
fn refuse(stream: TcpStream) -> io::Result<()> {
    let body = no_room().into_json().to_string();
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\nretry-after: 5\r\n\
         content-type: application/problem+json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.into_std()?.write_all(response.as_bytes())
}

/// Serves a connection until it closes or is evicted.
async fn serve_connection(
    stream: TcpStream,
    routes: Routes,
    mut mode: watch::Receiver<Mode>,
    connection: Connection,
    evicted: oneshot::Receiver<()>,
) {
    // Disable Nagle's algorithm, which can delay small responses until the previous packet is acknowledged.
    let _ = stream.set_nodelay(true);
    let _ = limit_unsent_bytes(&stream, MAX_UNSENT_BYTES);
    let address = stream.peer_addr().ok().map(|address| address.ip());
    let mut stream = TimeoutStream::new(Counted { stream, connection: connection.clone() });
    stream.set_write_timeout(Some(WRITE_TIMEOUT));
    let (stream, tls) = (Box::pin(stream), mode.borrow_and_update().tls.as_ref().map(|(tls, _)| tls.clone()));
    let serving = async {
        let Some(tls) = tls else {
            let lifetime = Lifetime::new(mode, None, Vec::new());
            return serve_requests(stream, Caller::new(None, address), connection, routes, lifetime).await;
        };
        // Boxed, since this task would otherwise hold several copies of the TLS state.
        let handshake = Box::pin(async { tls.accept(stream).await.map(Box::new) });
        match timeout(FIRST_REQUEST_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => {
                let identity = identity_of(stream.get_ref().1);
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
                let lifetime = Lifetime::new(mode, identity.as_ref(), chain);
                serve_requests(stream, Caller::new(identity, address), connection, routes, lifetime).await;
            }
            Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake for HTTP failed"),
            Err(_) => tracing::debug!("a TLS handshake for HTTP took too long"),
        }
    };
    tokio::select! {
        () = serving => {}
        Ok(()) = evicted => tracing::debug!("an idle HTTP connection made room for another"),
    }
}

async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    caller: Caller,
    this: Connection,
    routes: Routes,
    mut lifetime: Lifetime,
) {
    let tracked = this.clone();
    let service = service_fn(move |request| routes.respond(request, &caller, &tracked));
    let builder = connection_builder();
    let mut connection = Box::pin(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let (mut is_first, mut is_ending) = (true, false);
    loop {
        tokio::select! {
            ended = connection.as_mut() => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "an HTTP connection broke");
                }
                break;
            }
            () = lifetime.end(), if !is_ending => {
                is_ending = true;
                this.end();
                connection.as_mut().graceful_shutdown();
            }
            () = sleep(if is_first { FIRST_REQUEST_TIMEOUT } else { IDLE_TIMEOUT }) => {
                let was_used = this.was_used();
                // A graceful shutdown would never finish with a client that reads nothing.
                if !was_used && (is_ending || is_first) {
                    return;
                }
                if !was_used {
                    is_ending = true;
                    connection.as_mut().graceful_shutdown();
                }
                is_first = false;
            }
        }
    }
    // A broken connection can still hold long-lived streams, so drop it before waiting for them.
    drop(connection);
    // A WebSocket outlives the HTTP connection, and keeps its slot.
    tokio::select! {
        () = this.streams_ended() => {}
        () = lifetime.end(), if !is_ending => {
            this.end();
            this.streams_ended().await;
        }
    }
}

fn connection_builder() -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        // This timeout also covers the time between two requests.
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_header_list_size(MAX_HEADER_BYTES as u32)
        .max_concurrent_streams(MAX_STREAMS)
        .max_send_buf_size(MAX_UNSENT_BYTES as usize)
        .keep_alive_interval(IDLE_TIMEOUT)
        .keep_alive_timeout(WRITE_TIMEOUT);
    builder
}
