//! The HTTP client through which object_store reaches a store, and the services that issue credentials.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use rustls::RootCertStore;

use crate::archive::segment::MAX_SEGMENT_BYTES;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The time for the headers of a response, in addition to that for sending the request at [`MIN_BYTES_PER_SECOND`].
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const MIN_BYTES_PER_SECOND: u64 = 128 << 10;

/// Stores close idle connections after 20 s or more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a response, in bytes. Larger objects are read in parts.
const MAX_RESPONSE_BYTES: usize = 2 * MAX_SEGMENT_BYTES as usize;

/// Maximum number of characters that are kept of each part of an error.
const MAX_ERROR_CHARS: usize = 300;

#[derive(Clone, Debug)]
pub(super) struct Connector(Client<HttpsConnector<legacy::connect::HttpConnector>, HttpRequestBody>);

impl Connector {
    /// Trusts the system's root certificates, or those in `SSL_CERT_FILE`.
    pub(super) fn new(needs_roots: bool) -> Result<Self, String> {
        let (mut roots, found) = (RootCertStore::empty(), rustls_native_certs::load_native_certs());
        roots.add_parsable_certificates(found.certs);
        if needs_roots && roots.is_empty() {
            let reason = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
            return Err(format!(
                "there are no root certificates{reason}: install them, or name a PEM file in SSL_CERT_FILE"
            ));
        }
        let tls = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let tls = tls.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
        let mut tcp = legacy::connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let https =
            HttpsConnectorBuilder::new().with_tls_config(tls.with_root_certificates(roots).with_no_client_auth());
        let mut client = Client::builder(TokioExecutor::new());
        client.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        Ok(Self(client.build(https.https_or_http().enable_http1().wrap_connector(tcp))))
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
        let sending = Duration::from_secs(request.body().content_length() as u64 / MIN_BYTES_PER_SECOND);
        let response = within(RESPONSE_TIMEOUT + sending, self.0.request(request)).await?.map_err(|error| {
            HttpError::new(if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Request }, error)
        })?;
        let (parts, body) = response.into_parts();
        let (mut body, mut bytes) = (Limited::new(body, MAX_RESPONSE_BYTES), Vec::new());
        while let Some(frame) = within(RESPONSE_TIMEOUT, body.frame()).await? {
            let frame = frame.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))?;
            bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        }
        let body = if parts.status.is_success() { bytes.into() } else { summary(&bytes) };
        Ok(HttpResponse::from_parts(parts, body.into()))
    }
}

async fn within<T>(timeout: Duration, step: impl Future<Output = T>) -> Result<T, HttpError> {
    let silent = |_| HttpError::new_boxed(HttpErrorKind::Timeout, "the store does not answer".into());
    tokio::time::timeout(timeout, step).await.map_err(silent)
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
    fn an_error_of_the_store_does_not_repeat_the_request() {
        let body = "<Error><Code>SignatureDoesNotMatch</Code><Message>Check\n your key.</Message>\
                    <CanonicalRequest>x-amz-security-token:secret</CanonicalRequest></Error>";
        assert_eq!(summary(body.as_bytes()), "SignatureDoesNotMatch: Check your key.");
        assert_eq!(summary(b"<html>authorization: secret</html>"), "");
    }
}
