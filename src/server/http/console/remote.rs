//! Queries other nodes over QUIC like a client, using this node's certificate.

use std::time::Duration;

use serde::Deserialize;
use tokio::time::timeout;

use crate::codec;
use crate::protocol::{MAX_FRAME_BYTES, NodeReport, NodeStatus, Reply, Request, RequestError};
use crate::server::telemetry::recent::{LoadSample, RecentEvent};
use crate::transport::{Connection, Endpoint, FrameError, FrameReader, FrameWriter, Protocol};
use crate::types::NodeAddr;

/// A node counts as down if it sends nothing for this long during the handshake.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// A node's status and report.
pub(super) struct NodeAnswer {
    pub(super) status: NodeStatus,
    pub(super) report: FullReport,
}

/// The report that nodes send each other, which has more than the one for clients. Older versions omit the fields that
/// they do not know.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct FullReport {
    #[serde(flatten)]
    pub(super) report: NodeReport,
    pub(super) load: Vec<LoadSample>,
    pub(super) events: Vec<RecentEvent>,
}

/// Why a request to another node failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RemoteError {
    #[error(transparent)]
    Connect(#[from] crate::transport::ConnectError),
    #[error("the connection was lost: {0}")]
    Lost(#[from] FrameError),
    #[error("its answer cannot be read: {0}")]
    Malformed(#[from] codec::DecodeError),
    #[error("its report cannot be read: {0}")]
    Report(#[from] serde_json::Error),
    #[error("{0}")]
    Refused(RequestError),
    #[error("its answer does not belong to the request")]
    Mismatched,
    #[error("it did not answer within {} s", .0.as_secs())]
    Timeout(Duration),
}

/// Opens a connection to another node.
pub(super) async fn connect(endpoint: &Endpoint, node: &NodeAddr) -> Result<Connection, RemoteError> {
    Ok(endpoint.connect_unless_silent(node, Protocol::Client, SILENCE_TIMEOUT).await?)
}

/// Fetches a node's status and report.
pub(super) async fn fetch_status(connection: &Connection) -> Result<NodeAnswer, RemoteError> {
    let (status, report) = tokio::join!(request(connection, &Request::Status), request(connection, &Request::Report));
    let Reply::Status(status) = status? else { return Err(RemoteError::Mismatched) };
    let report = match report {
        Ok(Reply::Report(report)) => serde_json::from_str(&report)?,
        // The node runs a version without reports.
        Err(RemoteError::Refused(RequestError::Invalid { .. })) => FullReport::default(),
        Ok(_) => return Err(RemoteError::Mismatched),
        Err(error) => return Err(error),
    };
    Ok(NodeAnswer { status, report })
}

/// Connects to another node and executes a request there.
pub(super) async fn execute(
    endpoint: &Endpoint,
    node: &NodeAddr,
    command: &Request,
    within: Duration,
) -> Result<Reply, RemoteError> {
    let executing = async { request(&connect(endpoint, node).await?, command).await };
    timeout(within, executing).await.unwrap_or(Err(RemoteError::Timeout(within)))
}

/// Sends a request on its own stream, and returns the reply.
async fn request(connection: &Connection, request: &Request) -> Result<Reply, RemoteError> {
    let (send, recv) = connection.open_bi().await.map_err(FrameError::from)?;
    let mut writer = FrameWriter::new(send, MAX_FRAME_BYTES);
    writer.write(&codec::encode(request)).await?;
    writer.finish();
    let answer = FrameReader::new(recv, MAX_FRAME_BYTES).next().await?.ok_or(FrameError::Finished)?;
    match codec::decode(&answer)? {
        Reply::Failed(error) => Err(RemoteError::Refused(error)),
        reply => Ok(reply),
    }
}
