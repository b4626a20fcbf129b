//! `zraft rotate-seed`: replaces the seed of a cluster's random numbers.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;
use crate::server::node::parse_millis;

#[derive(Debug, Args)]
pub(in crate::cli) struct RotateSeed {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Peers,
    /// Timeout in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 10_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl RotateSeed {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            let admin = self.peers.admin(&self.identity.client()?);
            let index = admin.rotate_seed(Duration::from_millis(self.timeout_ms)).await?;
            output
                .result(format!("the commands after entry {index} draw from a new seed"), &json!({ "index": index.0 }));
            Ok(())
        })
    }
}
