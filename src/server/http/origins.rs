//! The origins whose pages may call the API.

use std::net::IpAddr;

use axum::http::Uri;

/// The origins whose pages may call the API, with a token.
#[derive(Clone, Debug, Default)]
pub(super) struct AllowedOrigins {
    /// As browsers send them.
    pub(super) listed: Vec<String>,
    /// Whether all servers on this host are allowed too, such as that of a bundler during development.
    pub(super) has_loopback: bool,
}

impl AllowedOrigins {
    pub(super) fn is_empty(&self) -> bool {
        self.listed.is_empty() && !self.has_loopback
    }

    pub(super) fn contains(&self, origin: &str) -> bool {
        self.listed.iter().any(|listed| listed == origin) || self.has_loopback && is_loopback(origin)
    }
}

fn is_loopback(origin: &str) -> bool {
    let Ok(uri) = origin.parse::<Uri>() else { return false };
    let (Some("http" | "https"), Some(host)) = (uri.scheme_str(), uri.host()) else { return false };
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    host == "localhost" || host.ends_with(".localhost") || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_origins_are_those_of_this_host_only() {
        let allowed = AllowedOrigins { listed: Vec::new(), has_loopback: true };
        for origin in ["http://localhost:5173", "https://app.localhost", "http://127.0.0.1:3000", "http://[::1]:80"] {
            assert!(allowed.contains(origin) && !AllowedOrigins::default().contains(origin), "{origin}");
        }
        for origin in ["null", "localhost", "http://localhost.example", "http://10.0.0.1", "file://localhost"] {
            assert!(!allowed.contains(origin), "{origin}");
        }
    }
}
