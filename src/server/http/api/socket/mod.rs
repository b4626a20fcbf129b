//! A session over a WebSocket: calls that run exactly once and in order, ephemeral data, and live queries.
//!
//! `docs/reference/websocket.md` describes the protocol. A client that closes the socket ends the session, which
//! deletes its ephemeral data. If the connection is lost, or the node closes it, the client can resume the session on
//! another socket.
//!
//! | file | content |
//! |---|---|
//! | `protocol`, `messages` | versions, limits and close codes; the JSON of messages |
//! | `work` | dispatches requests, and runs queries and live queries |
//! | `calls` | opens or resumes the session, and numbers and answers calls in order |
//! | `outcome` | the answer to a call |
//! | `backend` | what differs if the cluster runs a backend |
//! | `renewal` | the token, which the client can replace |
//! | `session` | the session, and its ticket |

mod backend;
mod calls;
mod messages;
mod outcome;
mod protocol;
mod renewal;
mod session;
mod work;

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::http::StatusCode;
use axum::response::Response;
use tokio::time::{Instant, MissedTickBehavior, timeout};
use tokio_tungstenite::tungstenite;

use crate::machine::Kind;
use crate::server::http::api::error::ApiError;
use crate::server::http::api::gateway::Route;
use crate::server::http::api::request::ClusterRequest;
use crate::server::http::listener::connections::{Connection, OpenStream};
use protocol::{End, MAX_MESSAGE_BYTES, Version};
use renewal::RenewableIdentity;
use work::Work;

/// The names of the protocol's versions, the preferred one first. A client that names none gets the first version.
const PROTOCOLS: [&str; 2] = ["zraft.2", "zraft"];

/// The size of the read buffer. The default of 128 KiB would be most of an idle socket's memory.
const READ_BUFFER_BYTES: usize = 4 << 10;

/// The interval between pings.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// A client that is silent for this long is disconnected. It can resume its session on another socket.
const MAX_SILENCE: Duration = Duration::from_secs(12);

/// How long a connection stays open after its last message, so that the close frame arrives before a reset.
const LINGER: Duration = Duration::from_secs(1);

pub(super) async fn open(
    mut target: ClusterRequest,
    Extension(connection): Extension<Connection>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    let upgrade = upgrade.map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, error.to_string()))?;
    let permit = target.route.limits.stream()?;
    // This also checks the caller's access, while an HTTP status can still be sent.
    let kind = target.in_time(false, target.route.kind()).await?;
    let stream = target.take_stream()?;
    let upgrade = upgrade.protocols(PROTOCOLS).read_buffer_size(READ_BUFFER_BYTES);
    let upgrade = upgrade.max_message_size(MAX_MESSAGE_BYTES).max_frame_size(MAX_MESSAGE_BYTES);
    let identity = RenewableIdentity::new(target.stream_claims(), target.identity);
    Ok(upgrade.on_upgrade(move |socket| async move {
        serve(socket, target.route, kind, identity, &connection, stream).await;
        drop(permit);
    }))
}

/// Serves a socket until either side closes it. The session ends only if the client is done with it or cannot continue
/// it.
async fn serve(
    mut socket: WebSocket,
    route: Arc<Route>,
    kind: Kind,
    identity: RenewableIdentity,
    connection: &Connection,
    stream: OpenStream,
) {
    let version =
        if socket.protocol().is_some_and(|name| name == PROTOCOLS[0]) { Version::Second } else { Version::First };
    let mut work = Work::new(route, kind, identity.clone(), version);
    let end = tokio::select! {
        end = exchange(&mut socket, &mut work, connection) => end,
        () = stream.ending() => End::ByNode(close_code::RESTART, "the node is stopping, or has a new certificate".to_owned()),
        reason = identity.expiry() => End::ByNode(close_code::POLICY, reason),
    };
    match end {
        End::Closed => drop(tokio::join!(hang_up(socket, stream, &end), work.close())),
        // Close the session first. Otherwise the client could resume it, and would send the same message again.
        End::TooLarge => {
            work.close().await;
            hang_up(socket, stream, &end).await;
        }
        _ => {
            drop(work);
            hang_up(socket, stream, &end).await;
        }
    }
}

/// Sends a close frame, or replies to the client's.
async fn hang_up(mut socket: WebSocket, _stream: OpenStream, end: &End) {
    let closing = async {
        if let Some(frame) = end.frame() {
            // Sending fails if the client has disconnected.
            let _ = socket.send(Message::Close(Some(frame))).await;
        }
        // Reading also sends the reply to a close frame. The loop ends with the closing handshake.
        while let Some(Ok(_)) = socket.recv().await {}
        if matches!(end, End::TooLarge) {
            // The rest of the message cannot be read.
            std::future::pending::<()>().await;
        }
    };
    let _ = timeout(LINGER, closing).await;
}

fn is_too_large(error: &axum::Error) -> bool {
    matches!(error.source().and_then(|source| source.downcast_ref()), Some(tungstenite::Error::Capacity(_)))
}

/// Whether a client that closes its socket is done with the session. Browsers send these codes, or none, when a page
/// closes the socket or is closed itself. Other codes are those of clients that have given up a connection.
fn is_done(frame: Option<&CloseFrame>) -> bool {
    frame.is_none_or(|frame| matches!(frame.code, close_code::NORMAL | close_code::AWAY))
}

/// Relays messages in both directions. Returns why the socket ends.
async fn exchange(socket: &mut WebSocket, work: &mut Work, connection: &Connection) -> End {
    let mut pings = tokio::time::interval(PING_INTERVAL);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let hear = || (Instant::now(), connection.received_bytes());
    let (mut heard_at, mut heard_bytes) = hear();
    loop {
        let message = tokio::select! {
            received = socket.recv(), if work.has_room() => {
                (heard_at, heard_bytes) = hear();
                match received {
                    Some(Ok(Message::Text(text))) => match work.begin(&text) {
                        Some(answer) => Message::text(answer),
                        None => continue,
                    },
                    Some(Ok(Message::Binary(_))) => {
                        return End::ByNode(close_code::UNSUPPORTED, "send JSON as text".to_owned());
                    }
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                    Some(Ok(Message::Close(frame))) if is_done(frame.as_ref()) => return End::Closed,
                    Some(Err(error)) if is_too_large(&error) => return End::TooLarge,
                    Some(Ok(Message::Close(_)) | Err(_)) | None => return End::Lost,
                }
            }
            next = work.next() => match next {
                Ok(message) => Message::text(message),
                Err(end) => return end,
            },
            _ = pings.tick() => {
                // On a slow link, a pong can be queued behind a large message.
                if connection.received_bytes() != heard_bytes {
                    (heard_at, heard_bytes) = hear();
                }
                if heard_at.elapsed() > MAX_SILENCE && work.has_room() {
                    return End::Lost;
                }
                Message::Ping(Default::default())
            }
        };

        // Nothing is read during a send, so its time is no silence. The listener ends a send that does not advance.
        let began = Instant::now();
        if socket.send(message).await.is_err() {
            return End::Lost;
        }
        heard_at += began.elapsed();
    }
}
