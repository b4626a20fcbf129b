//! `zraft access`: shows or changes the access list of a cluster.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use crate::access::{
    ANONYMOUS, Access, AccessControl, AccessList, AccessListError, AccessParseError, is_client_name, is_name,
};
use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;
use crate::client::Client;
use crate::server::node::parse_millis;
use crate::types::PeerId;

const DEFAULT_TIMEOUT_MS: u64 = 10_000;

#[derive(Debug, Args)]
pub(in crate::cli) struct AccessCommand {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Peers,
    /// Grant a client access: NAME=read, NAME=write (includes read) or NAME=admin (includes write). NAME is the name in
    /// its certificate, or ISSUER#SUBJECT. May be repeated.
    #[arg(long, value_name = "NAME=ACCESS")]
    grant: Vec<Grant>,
    /// Remove a client from the list, so that it has the default access. May be repeated.
    #[arg(long, value_name = "NAME")]
    revoke: Vec<String>,
    /// Access of clients that are not on the list: none, read or write.
    #[arg(long, value_name = "ACCESS")]
    default: Option<DefaultAccess>,
    /// Access of HTTP requests that have neither a token nor a certificate: none, read or write. The default access
    /// does not apply to them.
    #[arg(long, value_name = "ACCESS")]
    anonymous: Option<DefaultAccess>,
    /// Timeout in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = DEFAULT_TIMEOUT_MS)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

/// A client and its access, parsed from NAME=ACCESS.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Grant(pub(in crate::cli) String, pub(in crate::cli) Access);

/// The access of clients that are not on the list, or of anonymous callers.
#[derive(Clone, Copy, Debug)]
pub(in crate::cli) struct DefaultAccess(pub(in crate::cli) Option<Access>);

impl DefaultAccess {
    pub(in crate::cli) fn give_to_anonymous(self, list: &mut AccessList) {
        list.named.remove(ANONYMOUS);
        list.named.extend(self.0.map(|access| (ANONYMOUS.to_owned(), access)));
    }
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let malformed = || format!("'{text}' is not NAME=ACCESS, for example alice=write");
        // A subject can contain '='.
        let (name, access) = text.rsplit_once('=').ok_or_else(malformed)?;
        if !is_client_name(name) {
            return Err(format!("{}: {}", malformed(), AccessListError::Name(name.to_owned())));
        }
        Ok(Self(name.to_owned(), access.parse().map_err(|error: AccessParseError| error.to_string())?))
    }
}

impl FromStr for DefaultAccess {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.parse()) {
            ("none", _) => Ok(Self(None)),
            (_, Ok(access @ (Access::Read | Access::Write))) => Ok(Self(Some(access))),
            _ => Err(format!("'{text}' is not a default access: use none, read or write")),
        }
    }
}

impl fmt::Display for DefaultAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            None => f.write_str("none"),
            Some(access) => access.fmt(f),
        }
    }
}

impl AccessCommand {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let timeout = Duration::from_millis(self.timeout_ms);
        block_on(async {
            let client = self.identity.client()?;
            let mut access = self.peers.admin(&client).access(timeout).await?;
            let is_change =
                !self.grant.is_empty() || !self.revoke.is_empty() || self.default.or(self.anonymous).is_some();
            if is_change {
                self.change(&mut access.list)?;
                access.list.check().map_err(|error| Failure::usage(error.to_string()))?;
                access.set_at = self.peers.admin(&client).set_access(&access.list, access.set_at, timeout).await?;
            }
            output.result(as_text(&access), &as_json(&access));
            Ok(())
        })
    }

    fn change(&self, list: &mut AccessList) -> Result<(), Failure> {
        for name in &self.revoke {
            if list.named.remove(name).is_none() {
                return Err(Failure::absent(format!("'{name}' is not on the access list; nothing was changed")));
            }
        }
        list.named.extend(self.grant.iter().map(|Grant(name, access)| (name.clone(), *access)));
        list.default = self.default.map_or(list.default, |DefaultAccess(default)| default);
        self.anonymous.inspect(|access| access.give_to_anonymous(list));
        Ok(())
    }
}

/// The initial access list of a cluster that should end up with `wanted`. Qualified names and anonymous callers need a
/// feature level that a new cluster has not reached yet. Until they are added, only the listed clients with plain names have access.
pub(in crate::cli) fn first_list(wanted: &AccessList) -> AccessList {
    let mut list = wanted.clone();
    list.named.retain(|name, _| is_name(name));
    if list != *wanted {
        list.default = None;
    }
    list
}

/// Completes the list of a cluster that was created with [`first_list`].
pub(in crate::cli) async fn complete_list(client: &Client, peer: &PeerId, wanted: &AccessList) -> Result<(), Failure> {
    if first_list(wanted) == *wanted {
        return Ok(());
    }
    let timeout = Duration::from_millis(DEFAULT_TIMEOUT_MS);
    let set = async { client.set_access(peer, wanted, client.access(peer, timeout).await?.set_at, timeout).await };
    set.await.map(drop).map_err(|error| {
        Failure::failed(format!(
            "the cluster was created, but its access list may lack anonymous callers and the clients ISSUER#SUBJECT, \
             and have the default `none`; complete it with `zraft access {peer}`: {error}"
        ))
    })
}

/// The clients that a list names, without anonymous callers.
fn named(list: &AccessList) -> impl Iterator<Item = (&String, &Access)> {
    list.named.iter().filter(|(name, _)| *name != ANONYMOUS)
}

fn as_text(AccessControl { list, set_at }: &AccessControl) -> String {
    let mut lines: Vec<_> = named(list).map(|(name, access)| format!("{name} {access}")).collect();
    lines.push(format!("all other clients {}", DefaultAccess(list.default)));
    lines.extend(list.of(ANONYMOUS).map(|access| format!("anonymous callers {access}")));
    lines.push(match set_at.0 {
        0 => "never set".to_owned(),
        set_at => format!("set at index {set_at}"),
    });
    lines.join("\n")
}

fn as_json(AccessControl { list, set_at }: &AccessControl) -> Value {
    let named = named(list).map(|(name, access)| (name.clone(), json!(access.to_string())));
    json!({
        "named": named.collect::<serde_json::Map<_, _>>(),
        "default": DefaultAccess(list.default).to_string(),
        "anonymous": DefaultAccess(list.of(ANONYMOUS)).to_string(),
        "set_at": set_at.0,
    })
}
