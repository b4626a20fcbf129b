//! A session over a WebSocket: calls that run exactly once and in order, ephemeral data, and live queries.
//!
//! The client sends JSON objects with an `id` of its choice, and each answer has that `id` (`messages`). A client that closes
//! the socket ends the session, and all data that lives as long. If the socket is lost, or the node ends it, the client can go on
//! with the session on another one (`session`).

mod messages;
mod session;
mod work;

use std::time::Duration;

use axum::Extension;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::http::StatusCode;
use axum::response::Response;
use tokio::time::{Instant, MissedTickBehavior};

use crate::node::http::api::body::MAX_JSON_BYTES;
use crate::node::http::api::error::ApiError;
use crate::node::http::api::request::ClusterRequest;
use crate::node::http::connections::{Connection, OpenStream};
use work::Work;

/// The protocol's name, for clients that must name one, as browsers do that send a token in this way.
const PROTOCOL: &str = "zraft";

/// Largest message of a client: arguments and their envelope.
const MAX_MESSAGE_BYTES: usize = MAX_JSON_BYTES + (4 << 10);

/// How often the client is asked whether it is still there.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// How long a client may be silent. Its session then waits for it on another socket.
const MAX_SILENCE: Duration = Duration::from_secs(12);

/// The longest reason that fits into a close frame.
const MAX_REASON_BYTES: usize = 123;

/// Why a socket ends.
enum End {
    /// The client is done with the session.
    Closed,
    /// The client has vanished, or goes on with the session on another socket.
    Lost,
    /// The node ends it, with this code and reason.
    ByNode(u16, String),
}

pub(super) async fn open(
    asked: ClusterRequest,
    Extension(connection): Extension<Connection>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    let upgrade = upgrade.map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, error.to_string()))?;
    let permit = asked.way.limits.stream()?;
    // Whoever asks for a cluster without a service learns it by the status.
    asked.in_time(false, asked.way.service()).await?;
    let stream = connection.open_stream()?;
    let upgrade = upgrade.protocols([PROTOCOL]).max_message_size(MAX_MESSAGE_BYTES).max_frame_size(MAX_MESSAGE_BYTES);
    Ok(upgrade.on_upgrade(|socket| async move {
        serve(socket, asked, stream).await;
        drop(permit);
    }))
}

/// Serves a socket until either side ends it. The session ends if the client wants that.
async fn serve(mut socket: WebSocket, asked: ClusterRequest, stream: OpenStream) {
    let expiry = asked.identity.expiry();
    let mut work = Work::new(asked.way);
    let end = tokio::select! {
        end = exchange(&mut socket, &mut work) => end,
        () = stream.ending() => End::ByNode(close_code::RESTART, "the node is stopping, or has a new certificate".to_owned()),
        () = expiry => End::ByNode(close_code::POLICY, "the token has expired".to_owned()),
    };
    if let End::ByNode(code, reason) = &end {
        let reason: &str = &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)];
        // Whoever is gone needs no reason.
        let _ = socket.send(Message::Close(Some(CloseFrame { code: *code, reason: reason.into() }))).await;
    }
    drop((socket, stream));
    if matches!(end, End::Closed) {
        work.close().await;
    }
}

/// Whether a client that closes its socket is done with the session. Browsers send these codes, or none, when a page closes the
/// socket or is closed itself. Other codes are those of clients that have given up a connection.
fn is_done(frame: Option<&CloseFrame>) -> bool {
    frame.is_none_or(|frame| matches!(frame.code, close_code::NORMAL | close_code::AWAY))
}

/// Passes messages on in both directions. Returns why the socket ends.
async fn exchange(socket: &mut WebSocket, work: &mut Work) -> End {
    let mut pings = tokio::time::interval(PING_INTERVAL);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut heard_at = Instant::now();
    loop {
        let sent = tokio::select! {
            received = socket.recv(), if work.has_room() => {
                heard_at = Instant::now();
                match received {
                    Some(Ok(Message::Text(text))) => match work.begin(&text).await {
                        Ok(answers) => send_all(socket, answers).await,
                        Err(reason) => return End::ByNode(close_code::ERROR, reason),
                    },
                    Some(Ok(Message::Binary(_))) => {
                        return End::ByNode(close_code::UNSUPPORTED, "send JSON as text".to_owned());
                    }
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => Ok(()),
                    Some(Ok(Message::Close(frame))) if is_done(frame.as_ref()) => return End::Closed,
                    Some(Ok(Message::Close(_)) | Err(_)) | None => return End::Lost,
                }
            }
            next = work.next() => match next {
                Ok(message) => socket.send(Message::text(message)).await,
                Err(ended) => return End::ByNode(close_code::ERROR, ended),
            },
            _ = pings.tick() => {
                if heard_at.elapsed() > MAX_SILENCE && work.has_room() {
                    return End::Lost;
                }
                socket.send(Message::Ping(Default::default())).await
            }
        };
        if sent.is_err() {
            return End::Lost;
        }
    }
}

async fn send_all(socket: &mut WebSocket, messages: Vec<String>) -> Result<(), axum::Error> {
    for message in messages {
        socket.send(Message::text(message)).await?;
    }
    Ok(())
}
