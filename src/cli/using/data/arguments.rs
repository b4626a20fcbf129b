//! What the commands for data share: the cluster, and the format of a file.

use std::time::Duration;

use clap::builder::PossibleValue;
use clap::{Args, ValueEnum};

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::Failure;
use crate::client::{Client, DataDownload, SessionError, Tables};
use crate::protocol::{DataRead, NO_TABLES, RequestError};
use crate::server::node::parse_millis;
use crate::tools::data::Format;

/// The name of standard input and standard output.
pub(super) const STANDARD: &str = "-";

impl ValueEnum for Format {
    fn value_variants<'a>() -> &'a [Self] {
        &[Self::Jsonl, Self::Csv]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(match self {
            Self::Jsonl => PossibleValue::new("jsonl").help("One JSON object per line"),
            Self::Csv => PossibleValue::new("csv").help("One table, with a header"),
        })
    }
}

/// The cluster whose data a command uses.
#[derive(Debug, Args)]
pub(super) struct Source {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    pub(super) peers: Peers,
    /// Timeout of each request in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 60_000)]
    timeout_ms: u64,
    #[command(flatten)]
    pub(super) identity: Identity,
}

impl Source {
    pub(super) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    /// Returns the tables without their sizes, or `None` if the cluster runs a backend.
    pub(super) async fn tables(&self, client: &Client) -> Result<Option<Tables>, Failure> {
        match self.peers.admin(client).tables(0, self.timeout()).await {
            Err(SessionError::Failed(RequestError::Invalid { reason })) if reason == NO_TABLES => Ok(None),
            tables => Ok(Some(tables?)),
        }
    }

    pub(super) async fn read(&self, client: &Client, read: DataRead) -> Result<DataDownload, Failure> {
        Ok(self.peers.admin(client).read_data(read, self.timeout()).await?)
    }
}

/// A number of rows and timers, in words.
pub(super) fn counted(items: u64) -> String {
    format!("{items} {}", if items == 1 { "item" } else { "items" })
}
