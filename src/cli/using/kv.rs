//! `zraft kv`: reads and writes keys of the bundled key-value backend.

use std::ffi::OsString;

use clap::Subcommand;
use serde_json::{Value, json};

use crate::cli::common::connect::Cluster;
use crate::cli::common::input::bytes_of;
use crate::cli::common::output::{Failure, Output, bytes_as_json, complain};
use crate::cli::common::printable;
use crate::cli::common::runtime::block_on;
use crate::client::{self, KvEntry, KvPage};
use crate::sys::process::argument_bytes;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Kv {
    /// Store a value under a key.
    Put {
        #[command(flatten)]
        cluster: Cluster,
        /// The key.
        #[arg(allow_hyphen_values = true)]
        key: OsString,
        /// The value; `-` reads standard input.
        #[arg(allow_hyphen_values = true)]
        value: OsString,
    },
    /// Print the value of a key. A newline is added only on a terminal.
    Get {
        #[command(flatten)]
        cluster: Cluster,
        /// The key.
        #[arg(allow_hyphen_values = true)]
        key: OsString,
    },
    /// Remove a key.
    Del {
        #[command(flatten)]
        cluster: Cluster,
        /// The key.
        #[arg(allow_hyphen_values = true)]
        key: OsString,
        /// Remove it even if the leader's memory is full. Needs an admin certificate.
        #[arg(long)]
        force: bool,
    },
    /// List keys and values in key order, separated by a tab. Control characters are escaped; use `--json` for the
    /// exact bytes.
    List {
        #[command(flatten)]
        cluster: Cluster,
        /// List only keys with this prefix.
        #[arg(default_value = "", allow_hyphen_values = true)]
        prefix: OsString,
        /// List at most this many keys [default: all].
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
    },
}

impl Kv {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            match self {
                Self::Put { cluster, key, value } => {
                    let value = bytes_of(value)?;
                    let index = kv(&cluster)?.put(argument_bytes(key), value).await?;
                    output.result(format_args!("written at index {index}"), &json!({ "index": index.0 }));
                }
                Self::Get { cluster, key } => {
                    let key = argument_bytes(key);
                    let entry = kv(&cluster)?.get(key.clone()).await?.ok_or_else(|| absent(&key))?;
                    output.bytes(&entry.value, &entry_as_json(&entry))?;
                }
                Self::Del { cluster, key, force } => {
                    let key = argument_bytes(key);
                    let kv = client::Kv::new(cluster.session()?.with_forced_writes(force));
                    if !kv.delete(key.clone()).await? {
                        return Err(absent(&key));
                    }
                    output.result("deleted", &json!({ "deleted": true }));
                }
                Self::List { cluster, prefix, limit } => {
                    list(&kv(&cluster)?, &argument_bytes(prefix), limit.unwrap_or(usize::MAX), output).await?;
                }
            }
            Ok(())
        })
    }
}

fn kv(cluster: &Cluster) -> Result<client::Kv, Failure> {
    Ok(client::Kv::new(cluster.session()?))
}

/// Prints one page at a time, so that memory use does not depend on the length of the list.
async fn list(kv: &client::Kv, prefix: &[u8], limit: usize, output: Output) -> Result<(), Failure> {
    let (mut left, mut after) = (limit, None);
    loop {
        let KvPage { entries, more, .. } = kv.page(prefix, after.as_deref(), left).await?;
        for entry in &entries {
            output.result(entry_as_line(entry), &entry_as_json(entry));
        }
        left -= entries.len().min(left);
        after = entries.into_iter().last().map(|entry| entry.key);
        if more && left == 0 {
            complain(format_args!("there are more keys than --limit {limit}"));
        }
        if !more || left == 0 || after.is_none() {
            return Ok(());
        }
    }
}

pub(in crate::cli) fn entry_as_line(entry: &KvEntry) -> String {
    format!("{}\t{}", printable::in_line(&entry.key), printable::in_line(&entry.value))
}

pub(in crate::cli) fn absent(key: &[u8]) -> Failure {
    Failure::absent(format!("there is no key '{}'", printable::in_line(key)))
}

pub(in crate::cli) fn entry_as_json(entry: &KvEntry) -> Value {
    json!({
        "key": bytes_as_json(&entry.key),
        "value": bytes_as_json(&entry.value),
        "index": entry.index,
        "session": entry.session,
    })
}
