//! The HTTP client through which object_store reaches a store, and the services that issue credentials.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::Method;
use hyper::body::{Body, Frame, SizeHint};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use tokio::sync::Notify;

use crate::archive::segment::MAX_SEGMENT_BYTES;
use crate::util::https::{RenewedPool, client_config, system_roots};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a request or a response may make no progress.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// The same for the completion of a multipart upload, during which a store can be silent for minutes.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(600);

/// The buffers of sockets and proxies hide the progress of an upload, so it gets extra time to drain them at this rate.
const DRAIN_BYTES_PER_SECOND: usize = 16 << 10;
const MAX_DRAIN_TIME: Duration = Duration::from_secs(120);

/// The progress of an upload is measured in steps of this size.
const STEP_BYTES: usize = 64 << 10;

/// Stores close idle connections after 20 s or more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a response, in bytes. Larger objects are read in parts.
const MAX_RESPONSE_BYTES: usize = 2 * MAX_SEGMENT_BYTES as usize;

/// Maximum number of characters that are kept of each part of an error.
const MAX_ERROR_CHARS: usize = 300;

#[derive(Clone, Debug)]
pub(super) struct Connector(Arc<RenewedPool<HttpsConnector<legacy::connect::HttpConnector>, WatchedBody>>);

/// The body of a request, which reports whenever the connection takes more of it.
#[derive(Debug)]
struct WatchedBody {
    body: HttpRequestBody,
    /// The rest of the body's current frame.
    frame: Bytes,
    left_bytes: usize,
    progress: Arc<Notify>,
}

impl Connector {
    /// Trusts the system's root certificates, or those in `SSL_CERT_FILE`.
    pub(super) fn new(needs_roots: bool) -> Result<Self, String> {
        let (roots, error) = system_roots();
        if needs_roots && roots.is_empty() {
            let reason = error.map(|error| format!(" ({error})")).unwrap_or_default();
            return Err(format!(
                "there are no root certificates{reason}: install them, or name a PEM file in SSL_CERT_FILE"
            ));
        }
        let mut tcp = legacy::connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let https = HttpsConnectorBuilder::new().with_tls_config(client_config(roots));
        let mut client = Client::builder(TokioExecutor::new());
        client.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        let connector = https.https_or_http().enable_http1().wrap_connector(tcp);
        Ok(Self(Arc::new(RenewedPool::new(client, connector))))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Connector {
    /// Reads the whole response, so that object_store retries one that breaks off.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let timeout = stall_timeout(&request);
        let progress = Arc::new(Notify::new());
        let sending = self.0.client().request(request.map(|body| WatchedBody::new(body, Arc::clone(&progress))));
        let response = unless_stalled(timeout, &progress, sending).await?.map_err(|error| {
            HttpError::new(if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Request }, error)
        })?;
        let (parts, body) = response.into_parts();
        let (mut body, mut bytes) = (Limited::new(body, MAX_RESPONSE_BYTES), Vec::new());
        while let Some(frame) = unless_stalled(timeout, &progress, body.frame()).await? {
            let frame = frame.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))?;
            bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        }
        let body = if parts.status.is_success() { bytes.into() } else { summary(&bytes) };
        Ok(HttpResponse::from_parts(parts, body.into()))
    }
}

impl WatchedBody {
    fn new(body: HttpRequestBody, progress: Arc<Notify>) -> Self {
        Self { left_bytes: body.content_length(), body, frame: Bytes::new(), progress }
    }
}

impl Body for WatchedBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.frame.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => self.frame = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }

        let step_bytes = self.frame.len().min(STEP_BYTES);
        self.left_bytes -= step_bytes;
        self.progress.notify_one();
        Poll::Ready(Some(Ok(Frame::data(self.frame.split_to(step_bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.frame.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left_bytes as u64)
    }
}

/// How long a request may go without a sign of progress.
fn stall_timeout(request: &HttpRequest) -> Duration {
    if request.method() == Method::POST && request.uri().query().is_some_and(|query| query.contains("uploadId=")) {
        return COMPLETION_TIMEOUT;
    }
    let draining = Duration::from_secs((request.body().content_length() / DRAIN_BYTES_PER_SECOND) as u64);
    RESPONSE_TIMEOUT + draining.min(MAX_DRAIN_TIME)
}

/// Waits for a step, with a timeout that starts over at each notification.
async fn unless_stalled<T>(
    timeout: Duration,
    progress: &Notify,
    step: impl Future<Output = T>,
) -> Result<T, HttpError> {
    let mut step = pin!(step);
    loop {
        tokio::select! {
            biased;
            output = &mut step => return Ok(output),
            () = progress.notified() => {}
            () = tokio::time::sleep(timeout) => {
                return Err(HttpError::new_boxed(HttpErrorKind::Timeout, "the store does not answer".into()));
            }
        }
    }
}

/// Reduces an error to its code and message. The rest can repeat the request, including its session token.
fn summary(body: &[u8]) -> Bytes {
    let xml = String::from_utf8_lossy(body);
    let element = |name: &str| {
        let (text, _) = xml.split_once(&format!("<{name}>"))?.1.split_once('<')?;
        Some(text.chars().filter(|c| !c.is_control()).take(MAX_ERROR_CHARS).collect::<String>())
    };
    ["Code", "Message"].into_iter().filter_map(element).collect::<Vec<_>>().join(": ").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_completion_may_be_silent_for_many_minutes() {
        let seconds = |method, uri, size_bytes| {
            let request = hyper::Request::builder().method(method).uri(uri).body(vec![0_u8; size_bytes].into());
            stall_timeout(&request.unwrap()).as_secs()
        };
        assert_eq!(seconds("POST", "/base?uploadId=1", 100), 600);
        assert_eq!(seconds("POST", "/base?uploads=", 0), 15);
        assert_eq!(seconds("PUT", "/base?partNumber=1&uploadId=1", 8 << 20), 135);
    }

    #[tokio::test]
    async fn an_upload_times_out_only_without_progress() {
        let progress = Arc::new(Notify::new());
        let mut body = WatchedBody::new(vec![7_u8; 20 * STEP_BYTES + 1].into(), Arc::clone(&progress));
        let sending = async {
            let mut sizes = Vec::new();
            while let Some(frame) = body.frame().await {
                sizes.push(frame.unwrap().into_data().unwrap().len());
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            (sizes.len(), sizes.iter().sum())
        };
        // Each pause ends before the timeout that begins with it, however slow the machine is.
        let timeout = Duration::from_millis(5);
        assert_eq!(unless_stalled(timeout, &progress, sending).await.unwrap(), (21, 20 * STEP_BYTES + 1));
        unless_stalled(timeout, &progress, std::future::pending::<()>()).await.unwrap_err();
    }

    #[test]
    fn an_error_of_the_store_does_not_repeat_the_request() {
        let body = "<Error><Code>SignatureDoesNotMatch</Code><Message>Check\n your key.</Message>\
                    <CanonicalRequest>x-amz-security-token:secret</CanonicalRequest></Error>";
        assert_eq!(summary(body.as_bytes()), "SignatureDoesNotMatch: Check your key.");
        assert_eq!(summary(b"<html>authorization: secret</html>"), "");
    }
}
