//! The `http_origins` setting.

use std::str::FromStr;

/// Origins of web pages (RFC 6454), as browsers send them: scheme, host, and the port unless it is the scheme's
/// default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins(pub Vec<String>);

impl FromStr for Origins {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words = text.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty());
        words.map(origin).collect::<Result<_, _>>().map(Self)
    }
}

fn origin(text: &str) -> Result<String, String> {
    let origin = text.trim_end_matches('/').to_ascii_lowercase();
    let own_ports = [("https://", ":443"), ("http://", ":80")];
    let parts = own_ports.iter().find_map(|(scheme, port)| Some((*scheme, *port, origin.strip_prefix(scheme)?)));
    let is_host = |host: &str| !host.is_empty() && !host.contains(['/', '?', '#', '@', '*', '"', '\\']);
    match parts {
        Some((scheme, port, host)) if is_host(host) && host.is_ascii() => {
            Ok(format!("{scheme}{}", host.strip_suffix(port).unwrap_or(host)))
        }
        _ => Err(format!("'{text}' is not an origin: write it like https://app.example or http://localhost:5173")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_written_as_browsers_send_them() {
        let parsed = |text: &str| text.parse::<Origins>().map(|origins| origins.0.join(" "));
        assert_eq!(
            parsed("https://App.example:443/, http://localhost:5173").unwrap(),
            "https://app.example http://localhost:5173"
        );
        assert_eq!(parsed("").unwrap(), "");
        for wrong in ["*", "app.example", "https://", "https://*.example", "https://a.example/path", "ftp://a"] {
            assert!(parsed(wrong).unwrap_err().contains("is not an origin"), "{wrong}");
        }
    }
}
