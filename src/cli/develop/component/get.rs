//! `zraft component get`: saves the component that a cluster runs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;
use crate::cli::common::units::size;
use crate::server::node::parse_millis;
use crate::store::BackupFile;
use crate::types::Digest;

#[derive(Debug, Args)]
pub(in crate::cli) struct Get {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Peers,
    /// The file to write. It appears only when it is complete and has the cluster's digest.
    file: PathBuf,
    /// Timeout for each 4 MiB, in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 30_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl Get {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let shown = self.file.display();
        // Keep a symbolic link, and replace the file that it points to.
        let path = self.file.canonicalize().unwrap_or_else(|_| self.file.clone());
        if self.file == Path::new("-") || path.exists() && !path.is_file() {
            return Err(Failure::usage(format!("{shown} is not a file: name one for the component")));
        }

        let timeout = Duration::from_millis(self.timeout_ms);
        let component = block_on(async { Ok(self.peers.admin(&self.identity.client()?).component(timeout).await?) })?;
        let mut file = BackupFile::create_ordinary(&path)?;
        file.write(&component)?;
        file.publish()?;

        let (digest, size_bytes) = (Digest::of(&component), component.len() as u64);
        output.result(
            format_args!("saved component {digest} as {shown}, {}", size(size_bytes)),
            &json!({ "file": shown.to_string(), "digest": digest.to_string(), "size_bytes": size_bytes }),
        );
        Ok(())
    }
}
