//! An endpoint on the loopback interface. It hands each request to the test, which answers when and how it likes.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, mpsc};
use std::time::Instant;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::Value;

use crate::harness::{MAX_WORK, Nodes};

pub struct Endpoint {
    pub url: String,
    attempts: mpsc::Receiver<Attempt>,
}

/// A request that has arrived. Its node waits until it is answered or dropped.
pub struct Attempt {
    /// The request line, and the headers.
    pub head: Vec<String>,
    pub body: String,
    pub arrived_at: Instant,
    connection: Box<dyn Connection>,
}

trait Connection: Read + Write + Send {}

impl<T: Read + Write + Send> Connection for T {}

impl Endpoint {
    pub fn start() -> Self {
        Self::listen(None)
    }

    /// Serves HTTPS, with the certificate of the first node.
    pub fn start_tls(nodes: &Nodes) -> Self {
        let file = |suffix: &str| nodes.certs().join(nodes.address(0).as_str().replace(':', "-") + suffix);
        let certificate = CertificateDer::from_pem_file(file(".pem")).unwrap();
        let key = PrivateKeyDer::from_pem_file(file("-key.pem")).unwrap();
        #[allow(deprecated, reason = "nodes use ring too")]
        let builder = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        Self::listen(Some(Arc::new(builder.with_single_cert(vec![certificate], key).unwrap())))
    }

    fn listen(tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("{}://{}", if tls.is_some() { "https" } else { "http" }, listener.local_addr().unwrap());
        let (arrived, attempts) = mpsc::channel();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let connection: Box<dyn Connection> = match tls.clone() {
                    Some(tls) => Box::new(StreamOwned::new(ServerConnection::new(tls).unwrap(), stream)),
                    None => Box::new(stream),
                };
                let arrived = arrived.clone();
                std::thread::spawn(move || Attempt::read(connection).map(|attempt| drop(arrived.send(attempt))));
            }
        });
        Self { url, attempts }
    }

    /// Its table in a node's configuration, for clusters whose names begin with `shop`. No attempt times out.
    pub fn settings(&self, name: &str, more: &str) -> String {
        format!("[endpoints.{name}]\nurl = '{}/v1'\nclusters = ['shop*']\ntimeout_ms = '10min'\n{more}\n", self.url)
    }

    #[track_caller]
    pub fn next(&self) -> Attempt {
        self.attempts.recv_timeout(MAX_WORK).expect("no request has arrived")
    }

    /// The next request, which must have this body.
    #[track_caller]
    pub fn expect(&self, id: u64) -> Attempt {
        let attempt = self.next();
        assert_eq!(attempt.body, id.to_string(), "{:?}", attempt.head);
        attempt
    }

    /// All requests, without a time limit.
    pub fn into_attempts(self) -> impl Iterator<Item = Attempt> {
        self.attempts.into_iter()
    }

    /// The requests that have arrived, but were not taken yet.
    pub fn arrived(&self) -> Vec<Attempt> {
        self.attempts.try_iter().collect()
    }

    #[track_caller]
    pub fn assert_quiet(&self) {
        assert_eq!(Vec::from_iter(self.arrived().into_iter().map(|attempt| (attempt.head, attempt.body))), []);
    }
}

impl Attempt {
    fn read(mut connection: Box<dyn Connection>) -> Option<Self> {
        let mut reader = BufReader::new(&mut connection);
        let head: Vec<_> = (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body).ok()?;

        let body = String::from_utf8(body).unwrap();
        (!head.is_empty()).then(|| Self { head, body, arrived_at: Instant::now(), connection })
    }

    /// The value of a header, which must occur once.
    #[track_caller]
    pub fn header(&self, name: &str) -> String {
        let values: Vec<_> = self.head.iter().filter_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).collect();
        assert_eq!(values.len(), 1, "{name} in {:?}", self.head);
        values[0].to_owned()
    }

    pub fn key(&self) -> String {
        self.header("idempotency-key")
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }

    pub fn answer(self, status: u16, body: &str) {
        self.answer_with(status, "", body);
    }

    /// Each line in `headers` must end with a line break.
    pub fn answer_with(mut self, status: u16, headers: &str, body: &str) {
        self.begin_answer(status, &format!("content-length: {}\r\n{headers}", body.len()), body);
    }

    /// Leaves the connection open.
    pub fn begin_answer(&mut self, status: u16, headers: &str, body: &str) {
        let response = format!("HTTP/1.1 {status} -\r\nconnection: close\r\n{headers}\r\n{body}");
        // The node might have given up, or have read enough.
        drop(self.connection.write_all(response.as_bytes()).and_then(|()| self.connection.flush()));
    }
}
