//! Explains why a command did not reach the cluster that was given by its bare name.
//!
//! Such a name stands for peers on the nodes of `ZRAFT_NODES`, so the client's error speaks of peers that the user never
//! named. The fleet knows more, and is asked only after a failure.

use std::sync::OnceLock;
use std::time::Duration;

use crate::cli::common::output::Failure;
use crate::cli::common::runtime::block_on;
use crate::cli::common::tunnel;
use crate::client::fleet::{FleetError, Nodes};
use crate::transport::Credentials;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Both are set where arguments are read, so that no command has to pass them on.
static NAME: OnceLock<(String, Nodes)> = OnceLock::new();
static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();

pub(super) fn remember_name(name: &str, nodes: &Nodes) {
    NAME.get_or_init(|| (name.to_owned(), nodes.clone()));
}

pub(super) fn remember_credentials(credentials: &Credentials) {
    CREDENTIALS.get_or_init(|| credentials.clone());
}

/// Why a name leads to no cluster.
enum Cause {
    InFleet(FleetError),
    WithoutFleet(FleetError),
}

/// Returns what the fleet says about the name, if that is the cause of the failure.
pub(in crate::cli) fn explain(failure: Failure) -> Failure {
    let (Some((name, nodes)), Some(credentials), true) = (NAME.get(), CREDENTIALS.get(), failure.is_unrouted()) else {
        return failure;
    };
    let found = block_on(async {
        let fleet = tunnel::client(credentials.clone())?.fleet(nodes.clone());
        let ask = async {
            match fleet.find(name).await {
                Err(FleetError::NoFleet(_)) => fleet.resolve(name).await.map_err(Cause::WithoutFleet),
                found => found.map_err(Cause::InFleet),
            }
        };
        Ok(tokio::time::timeout(TIMEOUT, ask).await)
    });
    let Ok(Ok(Err(cause))) = found else { return failure };
    match cause {
        Cause::InFleet(error @ (FleetError::NoSuchCluster(_) | FleetError::Unavailable(_))) => error.into(),
        // The exit code is released. With 5, a script would assume that only a key is missing.
        Cause::WithoutFleet(error @ FleetError::NoSuchCluster(_)) => failure.with_message(error.to_string()),
        _ => failure,
    }
}
