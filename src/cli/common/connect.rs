//! Arguments that commands need to reach a cluster: a certificate and peers.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::Value;

use crate::access::{ANONYMOUS, AccessListError, is_client_name};
use crate::cli::common::claims;
use crate::cli::common::output::{Failure, complain};
use crate::client::{Client, ClusterAdmin, LightSession, SessionOptions};
use crate::machine::Caller;
use crate::node::{parse_millis, path_parser};
use crate::transport::{Credentials, TlsError, TlsFiles};
use crate::types::{ParseError, PeerId};

/// A command's timeout is divided so that it can try this many unresponsive peers.
const ATTEMPTS: u32 = 5;

/// The certificate to use.
#[derive(Clone, Debug, Args)]
pub(in crate::cli) struct Identity {
    /// Directory with the certificates: ca.pem, NAME.pem and NAME-key.pem.
    #[arg(long, env = "ZRAFT_CERTS", value_name = "DIR", default_value = "certs", value_parser = path_parser())]
    certs: PathBuf,
    /// Name of the certificate to use.
    #[arg(long = "as", env = "ZRAFT_IDENTITY", value_name = "NAME", default_value = "admin")]
    name: String,
}

impl Identity {
    /// Creates a client with that certificate. Must be called within a runtime.
    pub(in crate::cli) fn client(&self) -> Result<Client, Failure> {
        Ok(Client::new(self.credentials()?)?)
    }

    /// Loads the certificate.
    pub(in crate::cli) fn credentials(&self) -> Result<Credentials, Failure> {
        let hint = |error: TlsError| {
            let certs = self.certs.display();
            Failure::usage(format!(
                "{error}; set the directory with --certs or ZRAFT_CERTS (now {certs}) and the certificate's name with \
                 --as (now {name}); with the CA's key, `zraft cert client {name} --certs {certs}` creates one",
                name = self.name,
            ))
        };
        let loaded = Credentials::load(&TlsFiles::in_folder(&self.certs, &self.name));
        match self.files_of_node() {
            Some(files) if loaded.is_err() => Ok(Credentials::load(&files)?),
            _ => loaded.map_err(hint),
        }
    }

    /// For `--as node`, the files that the environment configures for a node. A container's health check has no shell
    /// that could pass them as arguments.
    fn files_of_node(&self) -> Option<TlsFiles> {
        let path = |variable| std::env::var_os(variable).map(PathBuf::from);
        let files = TlsFiles { ca: path("ZRAFT_CA")?, cert: path("ZRAFT_CERT")?, key: path("ZRAFT_KEY")?, crl: None };
        (self.name == "node").then_some(files)
    }
}

/// The caller that an administrator acts as, if any.
#[derive(Debug, Default, Args)]
pub(in crate::cli) struct ActingAs {
    /// Act as this user: the name in a certificate, or ISSUER#SUBJECT. Needs an admin certificate, and no token.
    #[arg(long, value_name = "NAME", value_parser = user)]
    user: Option<String>,
    /// A claim of that user. VALUE is parsed as JSON, or else taken as a string. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = claims::parse, requires = "user")]
    claim: Vec<(String, Value)>,
    /// Act as a caller with neither a token nor a certificate. Needs an admin certificate.
    #[arg(long, conflicts_with_all = ["user", "claim"])]
    anonymous: bool,
}

impl ActingAs {
    /// Whether a caller other than the administrator is named.
    pub(in crate::cli) fn is_other(&self) -> bool {
        self.user.is_some() || self.anonymous
    }

    /// Returns that caller, for a machine in this process.
    pub(in crate::cli) fn caller(&self) -> Caller {
        let client = self.user.clone().or_else(|| self.anonymous.then(|| ANONYMOUS.to_owned()));
        Caller { client, claims: claims::of_user(&self.claim).0, ..Caller::default() }
    }

    /// Returns the client that acts as that caller.
    pub(in crate::cli) fn client(&self, client: Client) -> Client {
        let (claims, omitted) = claims::of_user(&self.claim);
        if !omitted.is_empty() {
            complain(format_args!(
                "warning: the claims are too large to be sent as {omitted:?} too: name them as the service does"
            ));
        }
        match &self.user {
            Some(user) => client.as_user(user, claims),
            None if self.anonymous => client.as_anonymous(),
            None => client,
        }
    }
}

fn user(name: &str) -> Result<String, AccessListError> {
    if is_client_name(name) { Ok(name.to_owned()) } else { Err(AccessListError::Name(name.to_owned())) }
}

/// A cluster to write to and to read from.
#[derive(Debug, Args)]
pub(in crate::cli) struct Cluster {
    /// One or more peers of the cluster, separated by commas: name@host:port.
    peers: Peers,
    /// Timeout in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 10_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl Cluster {
    /// Creates a light session with the cluster. Must be called within a runtime.
    pub(in crate::cli) fn session(&self) -> Result<LightSession, Failure> {
        self.session_as(&ActingAs::default())
    }

    /// Like [`session`](Self::session), for the caller that an administrator acts as.
    pub(in crate::cli) fn session_as(&self, caller: &ActingAs) -> Result<LightSession, Failure> {
        let default = SessionOptions::default();
        let request_timeout = Duration::from_millis(self.timeout_ms);
        // A user who sets a longer timeout expects a single attempt to take longer too.
        let attempt_timeout = default.attempt_timeout.max(request_timeout / ATTEMPTS);
        let options = SessionOptions { request_timeout, attempt_timeout, ..default };
        Ok(LightSession::with_options(caller.client(self.identity.client()?), self.peers.0.clone(), options))
    }
}

/// Some peers of a cluster, parsed from `name@host:port`, separated by commas.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Peers(pub(in crate::cli) Vec<PeerId>);

impl Peers {
    /// The administrative calls for their cluster.
    pub(in crate::cli) fn admin(&self, client: &Client) -> ClusterAdmin {
        client.admin(self.0.clone())
    }
}

impl std::fmt::Display for Peers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names: Vec<_> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&names.join(","))
    }
}

impl std::str::FromStr for Peers {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        text.split(',').map(|peer| peer.trim().parse()).collect::<Result<_, _>>().map(Self)
    }
}
