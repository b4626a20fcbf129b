//! An identity provider for tests: keys with IDs, and a web server on loopback.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use data_encoding::BASE64URL_NOPAD;
use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rustls::ServerConfig;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::{now_s, part};

pub(crate) struct TestKey {
    id: String,
    pair: Ed25519KeyPair,
}

impl TestKey {
    pub(crate) fn new(id: &str) -> Self {
        let pkcs8 = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        Self { id: id.to_owned(), pair: Ed25519KeyPair::from_pkcs8(pkcs8.as_ref()).unwrap() }
    }

    /// Signs a token, which is valid for a day unless it has `exp`.
    pub(crate) fn sign(&self, mut claims: Value) -> String {
        claims.as_object_mut().unwrap().entry("exp").or_insert(json!(now_s() + 86_400));
        let message = format!("{}.{}", part(&json!({ "alg": "EdDSA", "kid": self.id })), part(&claims));
        format!("{message}.{}", BASE64URL_NOPAD.encode(self.pair.sign(message.as_bytes()).as_ref()))
    }
}

pub(crate) fn key_set(keys: &[&TestKey]) -> String {
    let public = |key: &TestKey| BASE64URL_NOPAD.encode(key.pair.public_key().as_ref());
    let keys = keys.iter().map(|key| json!({ "kty": "OKP", "crv": "Ed25519", "kid": key.id, "x": public(key) }));
    json!({ "keys": keys.collect::<Vec<_>>() }).to_string()
}

/// Answers requests until the test's runtime ends.
pub(crate) struct Provider {
    pub(crate) url: String,
    site: Arc<Mutex<Site>>,
}

#[derive(Default)]
struct Site {
    answers: BTreeMap<String, String>,
    requests: usize,
}

impl Provider {
    pub(crate) async fn start(tls: Option<ServerConfig>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("{}://{}", if tls.is_some() { "https" } else { "http" }, listener.local_addr().unwrap());
        let site = Arc::<Mutex<Site>>::default();
        let (served, tls) = (Arc::clone(&site), tls.map(|config| TlsAcceptor::from(Arc::new(config))));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // A client that rejects the certificate or the response just disconnects.
                let _ = match &tls {
                    Some(tls) => async { answer(tls.accept(stream).await?, &served).await }.await,
                    None => answer(stream, &served).await,
                };
            }
        });
        Self { url, site }
    }

    pub(crate) fn publish(&self, path: &str, body: &str) {
        self.answer(path, &format!("200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()));
    }

    /// Sets the response for a path: everything after the HTTP version.
    pub(crate) fn answer(&self, path: &str, answer: &str) {
        self.site.lock().unwrap().answers.insert(path.to_owned(), answer.to_owned());
    }

    pub(crate) fn requests(&self) -> usize {
        self.site.lock().unwrap().requests
    }
}

async fn answer(stream: impl AsyncRead + AsyncWrite + Unpin, site: &Mutex<Site>) -> std::io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head).await? > 2 {}
    let answer = {
        let mut site = site.lock().unwrap();
        site.requests += 1;
        site.answers.get(head.split(' ').nth(1).unwrap_or_default()).cloned()
    };
    let answer = answer.unwrap_or_else(|| "404 Not Found\r\n\r\n".to_owned());
    stream.write_all(format!("HTTP/1.1 {answer}").as_bytes()).await?;
    stream.shutdown().await
}
