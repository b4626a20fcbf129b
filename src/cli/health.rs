//! `zraft health`: a health probe that reports through its exit code.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::cli::connect::Identity;
use crate::cli::output::{Failure, Output};
use crate::cli::runtime::block_on;
use crate::cli::status::StatusTarget;
use crate::types::PeerId;

#[derive(Debug, Args)]
pub(super) struct Health {
    /// A node (host:port), to check that it responds; or a peer (name@host:port), to check that its cluster serves
    /// requests.
    #[arg(env = "ZRAFT_NODE")]
    target: StatusTarget,
    /// Overall timeout in milliseconds. The default fits probes that allow one second.
    #[arg(long, value_name = "MS", default_value_t = 800)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl Health {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let timeout = Duration::from_millis(self.timeout_ms);
        // Leave time for the cluster's error to arrive if it is not serving.
        let answer_timeout = timeout.mul_f32(0.9);
        let StatusTarget { node, name } = &self.target;
        block_on(async {
            let client = self.identity.client()?;
            let check = async {
                let Some(name) = name else {
                    client.status(node).await?;
                    output.result(format_args!("{node} answers"), &json!({ "healthy": true }));
                    return Ok(());
                };
                let peer = PeerId::new(name, node.clone()).map_err(|error| Failure::usage(error.to_string()))?;
                let leader = client.serving_leader(&peer, answer_timeout).await?;
                if client.status(leader.node()).await?.is_disk_full {
                    return Err(Failure::failed(format!(
                        "the disk of {leader}, which leads, is full: only reads work"
                    )));
                }
                let text = format!("the cluster of {peer} serves, led by {leader}");
                output.result(text, &json!({ "healthy": true, "leader": leader.to_string() }));
                Ok(())
            };
            let late = |_| Err(Failure::unreachable(format!("{node} did not answer within {} ms", self.timeout_ms)));
            tokio::time::timeout(timeout, check).await.unwrap_or_else(late)
        })
    }
}
