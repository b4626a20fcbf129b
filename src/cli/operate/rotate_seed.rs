//! `zraft rotate-seed`: replaces the seed of a cluster's random numbers.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;
use crate::cli::operate::hand_over::report_new_seed;
use crate::server::node::parse_millis;

#[derive(Debug, Args)]
pub(in crate::cli) struct RotateSeed {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Peers,
    /// Do not hand a backend over to a fresh instance. It then keeps what it does not save, but also the generators that it
    /// has seeded from the old seed.
    #[arg(long)]
    keep_instance: bool,
    /// Timeout in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 60_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl RotateSeed {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            let admin = self.peers.admin(&self.identity.client()?);
            let (index, hand_over) =
                admin.replace_seed(self.keep_instance, Duration::from_millis(self.timeout_ms)).await?;
            report_new_seed(&self.peers, &hand_over);

            let json = json!({ "index": index.0, "hand_over": hand_over });
            output.result(format!("the commands after entry {index} draw from a new seed"), &json);
            Ok(())
        })
    }
}
