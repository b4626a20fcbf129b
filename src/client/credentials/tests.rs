//! Clients with files, over real QUIC on 127.0.0.1. The tests play the node.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::client::connection::multiplexed::{HandlerRef, OnSilence, StreamHandler};
use crate::client::connection::node_connection::NodeConnection;
use crate::client::connection::tests::{query, run_node};
use crate::client::front::load_identity;
use crate::client::{CallError, Client};
use crate::codec;
use crate::protocol::{Reply, RequestError, SessionEvent};
use crate::transport::issue::{CertificateAuthority, Issued};
use crate::transport::{Credentials, Endpoint, FrameError, Limits, TlsFiles, bind};
use crate::types::NodeAddr;

const TIMEOUT: Duration = Duration::from_secs(20);

/// A CA, and the files of its client `ann`.
pub(super) struct Directory {
    pub(super) ca: CertificateAuthority,
    pub(super) files: TlsFiles,
    dir: TempDir,
}

impl Directory {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(&format!("CA of {}", getrandom::u32().unwrap()), 3650).unwrap();
        let directory = Self { ca, files: TlsFiles::in_folder(dir.path(), "ann"), dir };
        directory.trust(&[&directory.ca]);
        directory.renew();
        directory
    }

    pub(super) fn load(&self) -> Credentials {
        Credentials::load(&self.files).unwrap()
    }

    pub(super) fn trust(&self, cas: &[&CertificateAuthority]) {
        let pem: String = cas.iter().map(|ca| ca.pem().cert_pem.as_str()).collect();
        fs::write(&self.files.ca, pem).unwrap();
    }

    pub(super) fn save(&self, issued: &Issued) {
        fs::write(&self.files.key, &issued.key_pem).unwrap();
        fs::write(&self.files.cert, &issued.cert_pem).unwrap();
    }

    fn renew(&self) {
        self.save(&self.ca.issue_client("ann", 1).unwrap());
    }

    fn revoke(&self, issued: &Issued) {
        fs::write(self.dir.path().join("crl.pem"), self.ca.revoke(&issued.cert_pem, None).unwrap()).unwrap();
    }

    fn in_memory(&self, issued: &Issued) -> Credentials {
        let pem = [&self.ca.pem().cert_pem, &issued.cert_pem, &issued.key_pem].map(String::as_bytes);
        Credentials::from_pem(pem[0], pem[1], pem[2]).unwrap()
    }

    /// Starts a node of this CA. Returns its address and its certificate.
    fn start_node(&self) -> (NodeAddr, Issued) {
        let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let node = socket.local_addr().unwrap().to_string().parse().unwrap();
        let issued = self.ca.issue_node(&node, &[], 1).unwrap();
        let endpoint = Endpoint::server_on(socket, self.in_memory(&issued), Limits::default()).unwrap();
        tokio::spawn(run_node(endpoint, Arc::default()));
        (node, issued)
    }
}

/// Stands for a session, and passes on its frames.
struct Frames(mpsc::Sender<Result<Bytes, FrameError>>);

impl StreamHandler for Frames {
    fn on_frame(&self, _stream: u64, frame: Result<Bytes, FrameError>) {
        let _ = self.0.try_send(frame);
    }

    fn on_silence(&self, _stream: u64) {}
}

/// A busy machine can make the node seem silent.
async fn connection(client: &Client, node: &NodeAddr) -> Result<Arc<NodeConnection>, CallError> {
    let connecting = async {
        loop {
            match client.node_connection(node, TIMEOUT).await {
                Err(error) if error.is_timeout() => {}
                result => return result,
            }
        }
    };
    timeout(TIMEOUT, connecting).await.expect("the node answers")
}

/// Waits until the client's connection has this certificate.
async fn until_connected_with(client: &Client, node: &NodeAddr, credentials: &Credentials) {
    let replaced = async {
        while connection(client, node).await.unwrap().handshake.certificate != credentials.certificate_digest() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, replaced).await.expect("the connection is replaced");
}

#[tokio::test]
async fn a_dial_uses_the_certificate_and_the_cas_that_are_on_disk() {
    let (directory, next) = (Directory::new(), Directory::new());
    let client = Client::new(directory.load()).unwrap();
    let (node, _) = next.start_node();
    let refusal = connection(&client, &node).await.err().unwrap().to_string();
    assert!(refusal.contains("is not trusted"), "{refusal}");

    directory.trust(&[&next.ca, &directory.ca]);
    directory.save(&next.ca.issue_client("ann", 1).unwrap());
    connection(&client, &node).await.unwrap();
}

#[tokio::test]
async fn a_dial_uses_the_old_credentials_while_the_files_do_not_match() {
    let directory = Directory::new();
    let client = Client::new(directory.load()).unwrap();
    fs::write(&directory.files.key, directory.ca.issue_client("ann", 1).unwrap().key_pem).unwrap();
    connection(&client, &directory.start_node().0).await.unwrap();
}

#[tokio::test]
async fn sessions_move_to_a_renewed_certificate_and_pending_requests_are_answered() {
    let directory = Directory::new();
    let client = Client::new(directory.load()).unwrap();
    let (node, _) = directory.start_node();
    let old = connection(&client, &node).await.unwrap();

    let (sender, mut frames) = mpsc::channel(1);
    let session: Arc<dyn StreamHandler> = Arc::new(Frames(sender));
    let handler = HandlerRef { handler: Arc::downgrade(&session), stream: 1 };
    let _attached = old.multiplexed.attach(&query("never"), handler).unwrap();
    let pending = old.multiplexed.ask(&query("later"), (3 * TIMEOUT).into(), OnSilence::Wait).await.unwrap();

    directory.renew();
    until_connected_with(&client, &node, &directory.load()).await;
    let frame = timeout(TIMEOUT, frames.recv()).await.expect("the session is detached").unwrap().unwrap();
    assert!(matches!(codec::decode(&frame), Ok(SessionEvent::Detached(RequestError::NotApplied))));
    assert!(old.drain.is_draining(), "live queries move too");

    // The node answers the pending request after the next one on its stream.
    let _next = old.multiplexed.ask(&query("a"), TIMEOUT.into(), OnSilence::Wait).await.unwrap();
    assert_eq!(pending.await.unwrap(), Reply::Answered { reply: Ok("late".into()) });
}

#[tokio::test]
async fn a_revocation_list_that_appears_locks_out_a_connected_node() {
    let directory = Directory::new();
    let client = Client::new(directory.load()).unwrap();
    let (node, issued) = directory.start_node();
    let open = connection(&client, &node).await.unwrap();

    directory.revoke(&issued);
    timeout(TIMEOUT, open.drain.started()).await.expect("the connection is closed");
    let refusal = connection(&client, &node).await.err().unwrap().to_string();
    assert!(refusal.contains("revoked"), "{refusal}");
}

#[tokio::test]
async fn a_secret_of_cert_manager_can_have_a_revocation_list() {
    let directory = Directory::new();
    let TlsFiles { ca, cert, key, .. } = &directory.files;
    for (file, name) in [(ca, "ca.crt"), (cert, "tls.crt"), (key, "tls.key")] {
        fs::rename(file, directory.dir.path().join(name)).unwrap();
    }
    let (node, issued) = directory.start_node();
    directory.revoke(&issued);

    let client = Client::new(load_identity(directory.dir.path(), "admin").unwrap()).unwrap();
    let refusal = connection(&client, &node).await.err().unwrap().to_string();
    assert!(refusal.contains("revoked"), "{refusal}");
}

#[tokio::test]
async fn an_explicit_renewal_decides_which_files_are_read() {
    let directory = Directory::new();
    let client = Client::new(directory.load()).unwrap();
    let (node, _) = directory.start_node();
    connection(&client, &node).await.unwrap();

    let explicit = directory.in_memory(&directory.ca.issue_client("ann", 1).unwrap());
    client.renew(explicit.clone()).unwrap();
    until_connected_with(&client, &node, &explicit).await;
    directory.renew();
    let dialed = connection(&client, &directory.start_node().0).await.unwrap();
    assert_eq!(dialed.handshake.certificate, explicit.certificate_digest());

    client.renew(directory.load()).unwrap();
    directory.renew();
    until_connected_with(&client, &node, &directory.load()).await;
}
