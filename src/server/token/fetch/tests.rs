use rustls::pki_types::PrivateKeyDer;
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};
use serde_json::json;

use super::*;
use crate::server::token::tests::provider::{Provider, TestKey, key_set};
use crate::transport::issue::CertificateAuthority;
use crate::util::tls_provider;

fn at(url: &str) -> RemoteKeys {
    RemoteKeys { url: url.parse().unwrap(), discovered_issuer: None, ca: None, refresh: Duration::MAX }
}

fn redirect(to: &str) -> String {
    format!("302 Found\r\nlocation: {to}\r\n\r\n")
}

async fn https(ca: &CertificateAuthority, node: &str, version: &'static SupportedProtocolVersion) -> Provider {
    let issued = ca.issue_node(&node.parse().unwrap(), &[], 1).unwrap();
    let chain = vec![CertificateDer::from_pem_slice(issued.cert_pem.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap();
    let config = ServerConfig::builder_with_provider(tls_provider::provider());
    let config = config.with_protocol_versions(&[version]).unwrap().with_no_client_auth();
    let provider = Provider::start(Some(config.with_single_cert(chain, key).unwrap())).await;
    provider.publish("/keys", &key_set(&[&TestKey::new("one")]));
    provider
}

#[test]
fn urls_use_https_except_on_loopback() {
    for url in ["https://a.example/keys?v=1", "http://localhost:1/", "http://127.0.0.2/", "http://[::1]:1/"] {
        assert_eq!(url.parse::<KeyUrl>().unwrap().to_string(), url);
    }
    for url in ["http://a.example", "http://localhost.example", "http://192.0.2.1", "http://0.0.0.0"] {
        assert!(url.parse::<KeyUrl>().unwrap_err().contains("must use HTTPS"), "{url}");
    }
    for url in ["", "/keys", "a.example", "ftp://a", "https://", "https://u:p@a", "https://a:70000", "https://a/\n"] {
        assert!(url.parse::<KeyUrl>().unwrap_err().contains("is not a URL"), "{url}");
    }
}

#[test]
fn references_are_resolved_and_never_leave_https() {
    let follow = |reference| at("https://a.example/x/y?q").url.follow(reference).map(|url| url.to_string());
    for (reference, url) in [
        ("z", "https://a.example/x/z"),
        ("/z?to=https://b", "https://a.example/z?to=https://b"),
        ("?r", "https://a.example/x/y?r"),
        ("//b.example/z", "https://b.example/z"),
        ("https://b.example:8443/z", "https://b.example:8443/z"),
    ] {
        assert_eq!(follow(reference).as_deref(), Ok(url));
    }
    assert!(follow("http://127.0.0.1/keys").unwrap_err().contains("from HTTPS"));
}

#[tokio::test]
async fn discovery_finds_the_keys_of_the_right_issuer_only() {
    let provider = Provider::start(None).await;
    let (issuer, metadata) = (format!("{}/realm/", provider.url), "/realm/.well-known/openid-configuration");
    let url = KeyUrl::of_metadata(&issuer).unwrap();
    let remote = RemoteKeys { discovered_issuer: Some(issuer.clone()), ..at(&url.to_string()) };
    assert!(remote.fetch().await.unwrap_err().contains("404"));
    let keys_url = format!("{}/moved", provider.url);
    provider.publish(metadata, &json!({ "issuer": issuer, "jwks_uri": keys_url }).to_string());
    provider.answer("/moved", &redirect("/keys?v=2"));
    let keys = key_set(&[&TestKey::new("one"), &TestKey::new("two")]);
    let chunked = format!("200 OK\r\ntransfer-encoding: chunked\r\n\r\n{:x}\r\n{keys}\r\n0\r\n\r\n", keys.len());
    provider.answer("/keys?v=2", &chunked);
    assert_eq!(remote.fetch().await.unwrap().count(), 2);
    provider.publish("/keys?v=2", r#"{"keys": [{"kty": "new"}]}"#);
    assert_eq!(remote.fetch().await.unwrap().count(), 0, "the former keys are gone");

    provider.publish(metadata, &json!({ "issuer": "other\n", "jwks_uri": keys_url }).to_string());
    assert!(remote.fetch().await.unwrap_err().contains(r"the issuer 'other\n'"));
    provider.publish(metadata, "<html>");
    assert!(remote.fetch().await.unwrap_err().contains("jwks_uri"));
}

#[tokio::test]
async fn a_fetch_is_bounded_in_size_and_redirects() {
    let provider = Provider::start(None).await;
    let remote = at(&format!("{}/keys", provider.url));
    provider.answer("/keys", &redirect("keys"));
    assert!(remote.fetch().await.unwrap_err().contains("redirects"));
    assert_eq!(provider.requests(), MAX_REDIRECTS + 1);
    for (answer, reason) in [
        (format!("200 OK\r\n\r\n{}", " ".repeat(MAX_KEY_SET_BYTES + 1)), "more than"),
        ("200 OK\r\n\r\n<html>".to_owned(), "not JSON"),
        ("200 OK\r\ncontent-length: 99\r\n\r\n{\"keys\": []}".to_owned(), "body"),
        ("nonsense\r\n\r\n".to_owned(), "invalid HTTP"),
    ] {
        provider.answer("/keys", &answer);
        let error = remote.fetch().await.unwrap_err();
        assert!(error.contains(reason), "{reason}: {error}");
    }
}

#[tokio::test]
async fn a_fetch_from_a_silent_server_ends() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let error = at(&format!("http://{}", silent.local_addr().unwrap())).fetch().await.unwrap_err();
    assert!(error.contains("did not arrive"), "{error}");
}

#[tokio::test]
async fn https_needs_a_trusted_certificate_for_the_host() {
    let [ca, other] = ["one", "other"].map(|name| CertificateAuthority::create(name, 1).unwrap());
    let file = tempfile::NamedTempFile::new().unwrap();
    let remote =
        |provider: &Provider| RemoteKeys { ca: Some(file.path().into()), ..at(&format!("{}/keys", provider.url)) };
    let trusted = https(&ca, "127.0.0.1:1", &TLS13).await;
    assert!(remote(&trusted).check_roots().unwrap_err().contains("no certificate"));
    std::fs::write(file.path(), &ca.pem().cert_pem).unwrap();
    for provider in [&trusted, &https(&ca, "127.0.0.1:1", &TLS12).await] {
        assert_eq!(remote(provider).fetch().await.unwrap().count(), 1);
    }
    for provider in [https(&other, "127.0.0.1:1", &TLS13).await, https(&ca, "127.0.0.2:1", &TLS13).await] {
        assert!(remote(&provider).fetch().await.unwrap_err().contains("TLS failed"));
    }
    assert!(RemoteKeys { ca: None, ..remote(&trusted) }.fetch().await.is_err(), "the system does not trust this CA");
}
