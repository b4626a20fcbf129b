//! Keeps on disk what a node has learned about clusters elsewhere.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::server::discovery::departures::Departures;
use crate::store::HintFile;

/// The pause after a failed write, for example on a full disk.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hints {
    /// Set until a node that started without peers has all that it should have. Without this, a second restart would
    /// make a node with only some of them look complete.
    pub(crate) may_lack_peers: bool,
    pub(crate) departures: Departures,
}

/// Reads the hints, and starts a task that writes each value of the returned sender.
pub(crate) fn open(file: HintFile, has_peers: bool) -> watch::Sender<Hints> {
    let mut hints = file.recover().map(Option::unwrap_or_default).unwrap_or_else(|_| {
        // The error itself would advise to restore the directory.
        tracing::warn!("the file `hints` cannot be read, and is replaced: clients of former peers are not redirected");
        Hints { may_lack_peers: true, ..Hints::default() }
    });
    hints.may_lack_peers |= !has_peers;

    // This must be durable before the first peer is created. A disk that is too full for it gets no peers either.
    let is_unsaved = hints.may_lack_peers && file.write(&hints).is_err();
    let (sender, mut receiver) = watch::channel(hints);
    if is_unsaved {
        receiver.mark_changed();
    }
    tokio::spawn(write_changes(file, receiver));
    sender
}

async fn write_changes(file: HintFile, mut hints: watch::Receiver<Hints>) {
    let mut is_failing = false;
    while hints.changed().await.is_ok() {
        let file = file.clone();
        let latest = hints.borrow_and_update().clone();
        let Ok(written) = tokio::task::spawn_blocking(move || file.write(&latest)).await else { return };
        if let Err(error) = &written {
            if !is_failing {
                tracing::warn!(%error, "cannot record where former clusters are; retrying");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            hints.mark_changed();
        }
        is_failing = written.is_err();
    }
}
