//! Programs in Rust, Python and TypeScript contend for one lock, while leaders and holders are killed. It needs Node.js
//! and Python, so it runs only by name: `cargo test --test contenders -- --seconds 30`.
//!
//! This starts the runner in `clients/conformance/contenders`, which starts this again as the contender in Rust.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, ExitCode};
use std::time::Duration;
use std::{env, process};

use zraft::client::{Client, Lease, Locks};
use zraft::transport::{Credentials, TlsFiles};

/// Names this program to the runner.
const CONTENDER: &str = "RUST_CONTENDER";

/// How long a killed holder keeps the lock.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after the cluster was unreachable.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The number of requests to the resource while the lock is held.
const STEPS: u32 = 20;

fn main() -> ExitCode {
    let arguments: Vec<_> = env::args().skip(1).collect();
    if env::var_os(CONTENDER).is_some() {
        let (resource, peers) = arguments.split_first().expect("usage: RESOURCE_URL PEER…");
        zraft_test_support::waiting::runtime().block_on(contend(resource, peers));
    }

    let mut runner = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/conformance/contenders/run"));
    runner.args(arguments).env("ZRAFT", env!("CARGO_BIN_EXE_zraft")).env(CONTENDER, env::current_exe().unwrap());
    if runner.status().unwrap().success() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn contend(resource: &str, peers: &[String]) -> ! {
    let certs = env::var("ZRAFT_CERTS").unwrap();
    let client = Client::new(Credentials::load(&TlsFiles::in_folder(certs.as_ref(), "contender")).unwrap()).unwrap();
    let locks = Locks::new(client, peers.iter().map(|peer| peer.parse().unwrap()).collect()).with_timeout(TIMEOUT);
    loop {
        match locks.acquire("door").await {
            Ok(lease) => use_resource(resource, &lease).await,
            Err(error) => {
                eprintln!("rust: {error}");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn use_resource(url: &str, lease: &Lease) {
    for step in (0..STEPS).take_while(|_| lease.is_held()) {
        let (url, body) = (url.to_owned(), format!("{} rust-{} {step}", lease.token(), process::id()));
        tokio::task::spawn_blocking(move || post(&url, &body)).await.unwrap();
    }
}

fn post(url: &str, body: &str) {
    let url = url.strip_prefix("http://").expect("the resource is on this host");
    let (address, path) = url.split_once('/').unwrap_or((url, ""));
    let mut stream = TcpStream::connect(address).unwrap();
    let length = body.len();
    write!(
        stream,
        "POST /{path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    )
    .unwrap();
    stream.read_to_end(&mut Vec::new()).unwrap();
}
