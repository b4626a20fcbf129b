//! Whole calls that are retried, against nodes that answer from a script.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;

use crate::access::{Access, AccessDenied};
use crate::client::{Client, LightSession, MembershipError, SessionError};
use crate::codec;
use crate::protocol::extension::{ExtensionReply, ExtensionRequest, Wire, WireReply, WireRequest};
use crate::protocol::location::{Location, Presence};
use crate::protocol::{
    BackendFault, DataRead, DataWrite, GuestFault, MAX_FRAME_BYTES, Membership, MultiplexedRequest, Reply, Request,
    RequestError, UpgradeTarget,
};
use crate::transport::issue::{CertificateAuthority, Issued};
use crate::transport::{
    Credentials, Endpoint, FrameReader, FrameWriter, Incoming, Limits, MultiplexedReader, MultiplexedWriter, bind,
};
use crate::types::{ClusterId, Incarnation, Index, NodeAddr, PeerId, Term};

/// Only a test that fails waits this long.
pub(in crate::client) const TIMEOUT: Duration = Duration::from_secs(20);

/// The delay before each frame of an answer.
const FRAME_DELAY: Duration = Duration::from_millis(10);

/// A client, and the authority for its nodes on 127.0.0.1.
pub(in crate::client) struct Network {
    authority: CertificateAuthority,
    pub(in crate::client) client: Client,
}

/// The frames of each answer. The last answer is repeated.
type Script = Arc<Mutex<VecDeque<Vec<Bytes>>>>;

impl Network {
    pub(in crate::client) fn new() -> Self {
        let authority = CertificateAuthority::create("test CA", 1).unwrap();
        let client = Client::new(credentials(&authority, &authority.issue_client("ann", 1).unwrap())).unwrap();
        Self { authority, client: client.without_directory() }
    }

    /// Starts a node that claims to lead a cluster of one, and answers all other requests from the script.
    pub(in crate::client) fn node(&self, script: impl IntoIterator<Item = Vec<Bytes>>) -> PeerId {
        let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address: NodeAddr = socket.local_addr().unwrap().to_string().parse().unwrap();
        let credentials = credentials(&self.authority, &self.authority.issue_node(&address, &[], 1).unwrap());
        let endpoint = Endpoint::server_on(socket, credentials, Limits::default()).unwrap();

        let peer = PeerId::new("kv", address).unwrap();
        tokio::spawn(serve(endpoint, peer.clone(), Arc::new(Mutex::new(script.into_iter().collect()))));
        peer
    }
}

fn credentials(authority: &CertificateAuthority, issued: &Issued) -> Credentials {
    let ca = authority.pem().cert_pem.as_bytes();
    Credentials::from_pem(ca, issued.cert_pem.as_bytes(), issued.key_pem.as_bytes()).unwrap()
}

async fn serve(endpoint: Endpoint, peer: PeerId, script: Script) {
    let Some(Incoming { connection, .. }) = endpoint.accept().await else { return };
    while let Ok((send, recv)) = connection.accept_bi().await {
        let reader = FrameReader::new(recv, MAX_FRAME_BYTES);
        tokio::spawn(answer(reader, FrameWriter::new(send, MAX_FRAME_BYTES), peer.clone(), Arc::clone(&script)));
    }
}

async fn answer(mut reader: FrameReader, mut writer: FrameWriter, peer: PeerId, script: Script) {
    let Ok(Some(request)) = reader.next().await else { return };
    let frames = match WireRequest::decode(&request).unwrap() {
        Wire::Public(Request::Numbered) => return answer_multiplexed(reader, writer, &script).await,
        Wire::Public(Request::Members { .. }) => {
            let peers = vec![peer.clone()];
            let membership = Membership { leader: peer, index: Index(1), peers, joining: vec![], leaving: vec![] };
            vec![frame(Reply::Members(membership))]
        }
        Wire::Extension(ExtensionRequest::Locate { .. }) => {
            vec![WireReply::Extension(ExtensionReply::Location(Some(location(peer)))).encode().into()]
        }
        _ => next_answer(&script),
    };

    for frame in frames {
        tokio::time::sleep(FRAME_DELAY).await;
        if writer.write(&frame).await.is_err() {
            return;
        }
    }
    writer.finish();
}

async fn answer_multiplexed(reader: FrameReader, writer: FrameWriter, script: &Script) {
    let mut reader = MultiplexedReader::over(reader, MAX_FRAME_BYTES);
    let mut writer = MultiplexedWriter::over(writer, MAX_FRAME_BYTES);
    while let Ok(Some((number, request))) = reader.next().await {
        if matches!(codec::decode::<MultiplexedRequest>(&request), Ok(MultiplexedRequest::Request(_))) {
            writer.queue(number, &next_answer(script)[0]).unwrap();
            writer.flush().await.unwrap();
        }
    }
}

fn next_answer(script: &Script) -> Vec<Bytes> {
    let mut script = script.lock().unwrap();
    if script.len() > 1 { script.pop_front().unwrap() } else { script[0].clone() }
}

fn location(peer: PeerId) -> Location {
    Location {
        cluster: ClusterId(1),
        presence: Presence::Current(Incarnation(1)),
        members: [peer.clone()].into(),
        incarnations: None,
        index: Index(1),
        term: Term(1),
        leader: None,
        peer,
    }
}

pub(in crate::client) fn frame(reply: Reply) -> Bytes {
    codec::encode(&reply).into()
}

fn refusal(error: RequestError) -> Vec<Bytes> {
    vec![frame(Reply::Failed(error))]
}

fn written() -> Vec<Bytes> {
    vec![frame(Reply::Written { index: Index(7), reply: Ok(Bytes::new()) })]
}

#[tokio::test]
async fn a_change_outlasts_an_overload_and_an_election() {
    let network = Network::new();
    let peer = network.node([refusal(RequestError::Overloaded), refusal(RequestError::NoLeader), written()]);
    assert_eq!(network.client.admin(vec![peer]).rotate_seed(TIMEOUT).await.unwrap(), Index(7));
}

#[tokio::test]
async fn a_change_that_gets_no_answer_is_not_sent_again() {
    let network = Network::new();
    let peer = network.node([vec![], written()]);
    let error = network.client.admin(vec![peer]).rotate_seed(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, MembershipError::Unknown(_)), "{error:?}");
}

#[tokio::test]
async fn an_overload_that_lasts_until_the_deadline_is_the_error() {
    let network = Network::new();
    let admin = network.client.admin(vec![network.node([refusal(RequestError::Overloaded)])]);
    admin.get_conf(TIMEOUT).await.unwrap();
    let error = admin.access(Duration::from_secs(2)).await.unwrap_err();
    assert!(matches!(error, MembershipError::Failed(RequestError::Overloaded)), "{error:?}");
}

#[tokio::test]
async fn a_probe_reports_an_overload_at_once() {
    let network = Network::new();
    let peer = network.node([refusal(RequestError::Overloaded), written()]);
    let error = network.client.admin(vec![peer]).serving_leader(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, MembershipError::Failed(RequestError::Overloaded)), "{error:?}");
}

#[tokio::test]
async fn a_write_of_data_stays_in_doubt_if_its_retry_is_refused() {
    let network = Network::new();
    let peer = network.node([vec![], refusal(RequestError::DiskFull { nodes: Vec::new() })]);
    let mut writer = network.client.admin(vec![peer]).data_writer().await.unwrap();
    let write = DataWrite::Prepare(UpgradeTarget { description: None, has_migration: false, drop: Vec::new() });
    let error = writer.write(&write, TIMEOUT).await.unwrap_err();
    assert!(matches!(error, MembershipError::Unknown(_)), "{error:?}");
}

#[tokio::test]
async fn only_a_recorded_outcome_settles_a_write_that_may_have_run() {
    let network = Network::new();
    let write = async |last: RequestError| {
        let peer = network.node([refusal(RequestError::Unknown), refusal(last)]);
        LightSession::new(network.client.clone(), vec![peer]).write_once("id", "command").await.unwrap_err()
    };

    let fault = BackendFault { kind: GuestFault::BrokenContract, message: String::new() };
    let error = write(RequestError::Skipped { index: Index(7), fault }).await;
    assert!(matches!(error, SessionError::Failed(RequestError::Skipped { .. })), "{error:?}");

    for refusal in [
        RequestError::AccessDenied(AccessDenied { client: "ann".to_owned(), needed: Access::Write }),
        RequestError::DiskFull { nodes: Vec::new() },
        RequestError::NoSuchPeer { name: "kv".to_owned(), node: "a:1".parse().unwrap() },
    ] {
        let error = write(refusal).await;
        assert!(matches!(error, SessionError::Unknown(_)), "{error:?}");
    }
}

#[tokio::test]
async fn an_export_and_a_backup_follow_a_cluster_that_has_moved() {
    let network = Network::new();
    let data = vec![frame(Reply::DataFollows { index: Index(7), description: None })];
    let backup = vec![frame(Reply::BackupFollows), Bytes::from_static(b"state")];
    let new = network.node([refusal(RequestError::Overloaded), data, backup]);
    let former = network.node([refusal(RequestError::NotLeader { leader: Some(new) })]);
    let admin = network.client.admin(vec![former]);

    assert_eq!(admin.read_data(DataRead::Tables { max_rows: 0 }, TIMEOUT).await.unwrap().index(), Index(7));
    assert_eq!(admin.backup(TIMEOUT).await.unwrap().next().await.unwrap().unwrap(), "state");
}
