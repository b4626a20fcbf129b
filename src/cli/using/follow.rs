//! `zraft query --live` for a backend.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::cli::common::connect::Cluster;
use crate::cli::common::output::{Failure, Output, bytes_as_json, complain};
use crate::cli::common::signals::Signals;
use crate::client::{Client, Ending, Indexed, Session, SessionFailure};
use crate::protocol::{HostRefusal, is_malformed_message};

/// The pause before another attempt to reach the cluster.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long the command waits for its session to close. Otherwise that expires.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints the answer to a query now and after each change, until a signal arrives or the reader closes the pipe.
pub(super) async fn run(cluster: &Cluster, client: Client, query: Bytes, output: Output) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let mut session = cluster.open(client.clone()).await?;
    let following = async {
        while print_answers(&session, query.clone(), output).await? == Stop::Expired {
            session = reopen(cluster, &client).await?;
        }
        Ok(())
    };

    let result = tokio::select! {
        result = following => result,
        () = signals.received() => Ok(()),
    };
    drop(timeout(CLOSE_TIMEOUT, session.close()).await);
    result
}

#[derive(PartialEq, Eq)]
enum Stop {
    Expired,
    PipeClosed,
}

async fn print_answers(session: &Session, query: Bytes, output: Output) -> Result<Stop, Failure> {
    let mut follow = session.follow(query);
    loop {
        match follow.next().await {
            Ok(Indexed { index, value }) => {
                let json = json!({ "index": index.0, "reply": bytes_as_json(&value) });
                let text = std::str::from_utf8(&value).map_or_else(|_| json["reply"].to_string(), str::to_owned);
                if !output.next_result(text, &json) {
                    return Ok(Stop::PipeClosed);
                }
            }
            Err(SessionFailure::Refused(reason)) if !is_final(&reason) => complain(format_args!("refused: {reason}")),
            Err(failure @ SessionFailure::Timeout { .. }) => complain(format_args!("warning: {failure}")),
            Err(SessionFailure::Ended(Ending::Expired)) => return Ok(Stop::Expired),
            Err(failure) => return Err(failure.into()),
        }
    }
}

/// Waits through an outage of any length.
async fn reopen(cluster: &Cluster, client: &Client) -> Result<Session, Failure> {
    loop {
        match cluster.open(client.clone()).await {
            Err(SessionFailure::Timeout { .. } | SessionFailure::AllFailed(_)) => sleep(RETRY_PAUSE).await,
            opened => return Ok(opened?),
        }
    }
}

/// Whether a query would be refused in every state.
fn is_final(reason: &str) -> bool {
    is_malformed_message(reason) || HostRefusal::decode(reason).is_some()
}
