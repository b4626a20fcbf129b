//! Protects the node from other pages in a user's browser (CSRF and DNS rebinding).
//!
//! A page of any origin can make the browser send requests here, and the browser attaches the user's certificate. The
//! page cannot read the responses, but the requests can have side effects. State-changing requests must therefore come
//! from a page that this listener served, or not from a page at all. The same applies to WebSockets, whose messages the
//! page could even read. Service calls may also come from the origins in the `http_origins` setting.
//!
//! A WebSocket that carries its own token may come from any page, since it does not rely on credentials that the
//! browser attaches. Its origin could not be checked behind a proxy anyway: browsers send no `Sec-Fetch-Site` with it,
//! and proxies replace `Host`.
//!
//! On loopback without TLS, a page could also read responses by DNS rebinding: its host name suddenly resolves to
//! 127.0.0.1, and the browser treats the node as the page's own server. The `Host` of a request must therefore be a
//! name that an attacker cannot control. With TLS the browser verifies the name itself, and a proxy forwards its own
//! name.

use std::net::IpAddr;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderName, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::server::http::api;
use crate::server::http::origins::AllowedOrigins;
use crate::server::http::problem::Problem;
use crate::server::http::state::HttpState;

/// Returns the response that rejects a request, if that comes from a foreign page.
pub(super) fn rejection(http: &HttpState, request: &Request) -> Option<Response> {
    let mut response = check(http, request).err()?.into_response();
    // The router does this for all other responses.
    if request.method() == Method::HEAD {
        let body: Body = std::mem::take(response.body_mut());
        response.headers_mut().insert(header::CONTENT_LENGTH, body.size_hint().lower().into());
    }
    Some(response)
}

fn check(http: &HttpState, request: &Request) -> Result<(), Problem> {
    if http.is_plain_on_loopback() {
        check_host(request, http.node().host())?;
    }
    check_origin(request, http.origins())
}

/// Returns the host and port that a request was sent to. Only HTTP/1.0 clients omit them.
fn authority(request: &Request) -> Option<Result<Authority, Problem>> {
    if let Some(authority) = request.uri().authority() {
        return Some(Ok(authority.clone()));
    }
    let host = request.headers().get(header::HOST)?;
    let invalid = || Problem::new(StatusCode::BAD_REQUEST, "the Host header is not a valid host");
    Some(host.to_str().ok().and_then(|host| host.parse().ok()).ok_or_else(invalid))
}

fn check_host(request: &Request, own: &str) -> Result<(), Problem> {
    let Some(authority) = authority(request).transpose()? else { return Ok(()) };
    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    let is_local = host == "localhost" || host.ends_with(".localhost") || host == own;
    if is_local || host.parse::<IpAddr>().is_ok() {
        return Ok(());
    }
    let detail = "this listener serves this machine only: use localhost or an IP address as the host, or set \
                  `http_tls = \"proxy\"` if the node is behind a proxy";
    Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, detail))
}

fn check_origin(request: &Request, origins: &AllowedOrigins) -> Result<(), Problem> {
    let is_socket = request.headers().contains_key(header::UPGRADE);
    if matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS) && !is_socket {
        return Ok(());
    }
    let header = |name: HeaderName| request.headers().get(name).and_then(|value| value.to_str().ok());
    let is_listed = header(header::ORIGIN).is_some_and(|origin| origins.contains(origin));
    let has_token = is_socket
        && request.method() == Method::GET
        && api::has_token_of_page(request.headers(), request.uri().query());
    if (is_listed || has_token) && request.uri().path().starts_with(api::PREFIX) {
        return Ok(());
    }
    let is_own = match (header(HeaderName::from_static("sec-fetch-site")), header(header::ORIGIN)) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        // The browser sends no `Sec-Fetch-Site`, for example because it is old.
        (None, Some(origin)) => {
            let sent_to = authority(request).transpose()?;
            let from = origin.split_once("://").map(|(_, authority)| authority);
            from.zip(sent_to.as_ref()).is_some_and(|(from, to)| from == to.as_str())
        }
        (None, None) => true,
    };
    if is_own {
        return Ok(());
    }
    let detail = "a page of another origin may change nothing here; the setting `http_origins` lists those that may call \
                  services";
    Err(Problem::new(StatusCode::FORBIDDEN, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: &str, headers: &[(&str, &str)]) -> Request {
        let builder = Request::builder().method(method).uri("/console/transfer");
        let with = |builder: axum::http::request::Builder, (name, value): &(&str, &str)| builder.header(*name, *value);
        headers.iter().fold(builder, with).body(Body::empty()).unwrap()
    }

    #[test]
    fn on_loopback_only_local_host_names_are_accepted() {
        let status =
            |host: &str| check_host(&request("GET", &[("host", host)]), "db1").map_err(|problem| problem.status);
        for host in ["localhost:7480", "127.0.0.1:7480", "[::1]:7480", "10.0.0.1", "db1:7480", "zraft.localhost"] {
            assert_eq!(status(host), Ok(()), "{host}");
        }
        for host in ["evil.example", "localhost.evil.example:7480", "127.0.0.1.evil.example"] {
            assert_eq!(status(host), Err(StatusCode::MISDIRECTED_REQUEST), "{host}");
        }
        assert_eq!(status("a b"), Err(StatusCode::BAD_REQUEST));
        assert_eq!(check_host(&request("GET", &[]), "db1"), Ok(()));
    }

    #[test]
    fn state_changing_requests_must_not_come_from_another_page() {
        let is_allowed = |method, headers: &[(&str, &str)]| {
            check_origin(&request(method, headers), &AllowedOrigins::default()).is_ok()
        };
        let (host, own, other) = (("host", "h:1"), ("origin", "https://h:1"), ("origin", "https://evil.example"));
        assert!(is_allowed("GET", &[host, other, ("sec-fetch-site", "cross-site")]));
        assert!(is_allowed("POST", &[host]) && is_allowed("POST", &[host, own]));
        assert!(is_allowed("POST", &[("host", "inner:2"), own, ("sec-fetch-site", "same-origin")]), "behind a proxy");
        assert!(!is_allowed("POST", &[host, other]) && !is_allowed("POST", &[host, ("origin", "null")]));
        for site in ["cross-site", "same-site"] {
            assert!(!is_allowed("DELETE", &[host, own, ("sec-fetch-site", site)]), "{site}");
            let socket = ("upgrade", "websocket");
            assert!(!is_allowed("GET", &[host, own, socket, ("sec-fetch-site", site)]), "{site}");
        }
    }

    #[test]
    fn the_error_for_a_refused_host_names_the_proxy_setting() {
        let problem = check_host(&request("GET", &[("host", "upstream")]), "db1").unwrap_err();
        assert!(problem.detail.contains(r#"http_tls = "proxy""#), "{}", problem.detail);
    }

    #[test]
    fn a_socket_with_a_token_of_its_page_may_come_from_any_origin() {
        let is_allowed = |method, uri: &str, more: &[(&str, &str)]| {
            let proxied = [("host", "inner:2"), ("origin", "https://app.example"), ("upgrade", "websocket")];
            let mut request = request(method, &[&proxied, more].concat());
            *request.uri_mut() = uri.parse().unwrap();
            check_origin(&request, &AllowedOrigins::default()).is_ok()
        };
        let token = ("sec-websocket-protocol", "zraft, bearer.a.b.c");
        assert!(is_allowed("GET", "/v1/seats/session", &[token]));
        assert!(is_allowed("GET", "/v1/seats/session?access_token=a.b.c", &[]));
        // These would be authenticated by a certificate, or by a header that a proxy added.
        assert!(!is_allowed("GET", "/v1/seats/session", &[("sec-websocket-protocol", "zraft")]));
        assert!(!is_allowed("GET", "/v1/seats/session", &[token, ("authorization", "Bearer d.e.f")]));
        assert!(!is_allowed("POST", "/v1/seats/call/hold?access_token=a.b.c", &[]));
        assert!(!is_allowed("GET", "/console/delete", &[token]));
    }

    #[test]
    fn listed_origins_may_call_services_and_do_nothing_else() {
        let origins = AllowedOrigins { listed: vec!["https://app.example".to_owned()], has_loopback: false };
        let check = |path: &str, origin| {
            let mut request = request("POST", &[("host", "h:1"), ("origin", origin), ("sec-fetch-site", "cross-site")]);
            *request.uri_mut() = path.parse().unwrap();
            check_origin(&request, &origins).is_ok()
        };
        assert!(check("/v1/seats/call/hold", "https://app.example"));
        assert!(!check("/v1/seats/call/hold", "https://app.example.evil.example"));
        assert!(!check("/console/delete", "https://app.example"));
    }
}
