//! `zraft store readdress`: changes the address of a stopped node, and the addresses of the other nodes in its files.

use std::collections::BTreeMap;
use std::str::FromStr;

use clap::Args;
use serde_json::json;

use crate::cli::common::output::{Failure, Output};
use crate::cli::repair::store::selection::NodeDirs;
use crate::server::node::{Readdressed, WrongAddresses};
use crate::types::NodeAddr;

#[derive(Debug, Args)]
pub(in crate::cli) struct Readdress {
    #[command(flatten)]
    dirs: NodeDirs,
    /// Each address that has changed, as OLD=NEW. All nodes can be given the same list.
    #[arg(required = true, value_name = "OLD=NEW")]
    addresses: Vec<NewAddress>,
}

#[derive(Clone, Debug)]
struct NewAddress {
    old: NodeAddr,
    new: NodeAddr,
}

impl FromStr for NewAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (old, new) = text.split_once('=').ok_or("write OLD=NEW, for example 10.0.0.1:7400=10.1.0.1:7400")?;
        let parse = |address: &str| address.parse::<NodeAddr>().map_err(|error| error.to_string());
        Ok(Self { old: parse(old)?, new: parse(new)? })
    }
}

impl Readdress {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let mut addresses = BTreeMap::new();
        for NewAddress { old, new } in self.addresses {
            if let Some(other) = addresses.insert(old.clone(), new.clone()).filter(|other| *other != new) {
                return Err(Failure::usage(format!("{old} cannot become both {other} and {new}")));
            }
        }
        let (_owner, stopped) = self.dirs.open()?;
        let Readdressed { node, changed, unknown } = stopped.readdress(&addresses)?;
        let mut text: Vec<_> = changed.iter().map(|(old, new)| format!("{old} is now {new}")).collect();
        if changed.is_empty() {
            text.push("the files had the new addresses already: nothing was changed".to_owned());
        }
        text.extend(unknown.iter().map(|old| format!("{old} is in none of these files")));
        if changed.values().any(|new| *new == node) {
            text.push(format!(
                "this is the node {node}: it needs a certificate for that address (`zraft cert node {node}`)"
            ));
        }
        let json = json!({
            "node": node.to_string(),
            "changed": changed.iter().map(|(old, new)| (old.to_string(), new.to_string())).collect::<BTreeMap<_, _>>(),
            "unknown": unknown.iter().map(ToString::to_string).collect::<Vec<_>>(),
        });
        output.result(text.join("\n"), &json);
        Ok(())
    }
}

impl From<WrongAddresses> for Failure {
    fn from(error: WrongAddresses) -> Self {
        match error {
            WrongAddresses::Store(error) => error.into(),
            error => Self::usage(error.to_string()),
        }
    }
}
