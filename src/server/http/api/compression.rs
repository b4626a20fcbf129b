//! Compresses large responses with gzip, for clients that accept it.

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use axum::http::header::{ACCEPT_ENCODING, HeaderValue};
use axum::middleware::map_request;
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;
use tower_http::compression::predicate::{NotForContentType, Predicate as _, SizeAbove};

/// Smaller responses are not compressed, because that would take longer than sending them.
const MIN_COMPRESSED_BYTES: u64 = 4 << 10;

pub(super) fn compress<S: Clone + Send + Sync + 'static>(routes: Router<S>) -> Router<S> {
    let is_worthwhile = SizeAbove::new(MIN_COMPRESSED_BYTES).and(NotForContentType::SSE);
    let compression = CompressionLayer::new().quality(CompressionLevel::Fastest).compress_when(is_worthwhile);
    routes.layer(compression).layer(map_request(allow_identity))
}

/// Makes an uncompressed response the last resort of every client.
///
/// If a client accepts none of the encodings, the layer still runs the handler, and then replaces its status with 406.
/// That would report an applied command as refused.
async fn allow_identity(mut request: Request<Body>) -> Request<Body> {
    let headers = request.headers_mut();
    let accepted: Vec<_> = headers.get_all(ACCEPT_ENCODING).iter().cloned().collect();
    if accepted.is_empty() {
        return request;
    }

    // Beside a wildcard, the layer heeds only the first mention of an encoding.
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity;q=0.001"));
    for value in accepted {
        headers.append(ACCEPT_ENCODING, value);
    }
    request
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use axum::http::header::CONTENT_ENCODING;
    use axum::routing::get;
    use tower_service::Service as _;

    use super::*;

    #[tokio::test]
    async fn the_accepted_encodings_choose_the_compression_and_never_change_the_status() {
        let mut routes: Router = compress(Router::new().route("/", get(async || "text".repeat(4 << 10))));
        for (accepted, is_compressed) in [
            ("gzip, br", true),
            ("gzip, identity;q=0", true),
            ("identity, gzip;q=0.5", false),
            ("br", false),
            ("br, identity;q=0", false),
            ("*;q=0", false),
            ("identity;q=0, *;q=0", false),
        ] {
            let request = Request::get("/").header(ACCEPT_ENCODING, accepted).body(Body::empty()).unwrap();
            let response = routes.call(request).await.unwrap();
            assert_eq!(response.status(), StatusCode::OK, "{accepted}");
            assert_eq!(response.headers().contains_key(CONTENT_ENCODING), is_compressed, "{accepted}");
        }
    }
}
