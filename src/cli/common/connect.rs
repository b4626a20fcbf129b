//! Arguments that commands need to reach a cluster: a certificate and peers.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::Value;

use crate::access::{ANONYMOUS, AccessListError, is_client_name};
use crate::cli::common::bare_name;
use crate::cli::common::claims;
use crate::cli::common::output::{Failure, complain};
use crate::cli::common::tunnel;
use crate::client::fleet::Nodes;
use crate::client::front::{DEFAULT_IDENTITY, identity_files, load_identity};
use crate::client::{Client, ClusterAdmin, LightSession, Session, SessionFailure, SessionOptions, print_warnings_with};
use crate::machine::Caller;
use crate::server::node::{parse_millis, path_parser};
use crate::tools::cert_dir::CA;
use crate::transport::{Credentials, IssuerFiles, TlsError, TlsFiles, renewal_command};
use crate::types::{ParseError, PeerId};
use crate::util::text::plain;

/// A command's timeout is divided so that it can try this many unresponsive peers.
const ATTEMPTS: u32 = 5;

/// The certificate to use.
#[derive(Clone, Debug, Args)]
pub(in crate::cli) struct Identity {
    /// Directory with the certificates: ca.pem, NAME.pem and NAME-key.pem.
    #[arg(long, env = "ZRAFT_CERTS", value_name = "DIR", default_value = "certs", value_parser = path_parser())]
    certs: PathBuf,
    /// Name of the certificate to use.
    #[arg(long = "as", env = "ZRAFT_IDENTITY", value_name = "NAME", default_value = DEFAULT_IDENTITY)]
    #[arg(value_parser = |name: &str| Ok::<_, Infallible>(plain(name).to_owned()))]
    name: String,
    /// See [`Client::skipping_silent_nodes`].
    #[arg(skip)]
    pub(in crate::cli) skips_silent: bool,
    /// The nodes that can relay to those that the command has chosen itself.
    #[arg(skip)]
    pub(in crate::cli) relays: Option<Nodes>,
}

impl Identity {
    /// Creates a client with that certificate. Must be called within a runtime.
    pub(in crate::cli) fn client(&self) -> Result<Client, Failure> {
        let credentials = self.credentials()?;
        bare_name::remember_credentials(&credentials);
        let client = tunnel::client(credentials)?;
        Ok(if self.skips_silent { client.skipping_silent_nodes() } else { client })
    }

    /// Like [`client`](Self::client), but the client is connected to one of the relays.
    pub(in crate::cli) async fn connect(&self) -> Result<Client, Failure> {
        let client = self.client()?;
        for node in self.relays.iter().flat_map(Nodes::as_slice) {
            if client.connect_to(node).await {
                break;
            }
        }
        Ok(client)
    }

    /// Loads the certificate, and prints its warnings.
    pub(in crate::cli) fn credentials(&self) -> Result<Credentials, Failure> {
        let loaded = load_identity(&self.certs, &self.name);
        if loaded.is_err()
            && self.name == "node"
            && let Some(of_node) = credentials_of_node()
        {
            return Ok(of_node?);
        }

        let credentials = loaded.map_err(|error| Failure::usage(self.explain(&error)))?;
        print_warnings_with(|warning| complain(format_args!("warning: {warning}")), &credentials);
        Ok(credentials)
    }

    /// Says what to do about a certificate that cannot be loaded.
    fn explain(&self, error: &TlsError) -> String {
        let (certs, name) = (self.certs.display(), &self.name);
        let files = identity_files(&self.certs, name);
        if let TlsError::Expired { what, when } = error
            && let Some(role) = files.identity()
        {
            return format!("the {what} expired on {when}; {}", self.advice(&renewal_command(&role)));
        }

        let hint = format!(
            "{error}; set the directory with --certs or ZRAFT_CERTS (now {certs}) and the certificate's name with --as \
             (now {name})"
        );
        if files.cert.exists() {
            return hint;
        }
        let admin = if name == DEFAULT_IDENTITY { " --admin" } else { "" };
        format!("{hint}; or {}", self.advice(&format!("zraft cert client {name}{admin}")))
    }

    /// Says where to run a command that issues the certificate.
    fn advice(&self, command: &str) -> String {
        let certs = self.certs.display().to_string();
        if !TlsFiles::in_folder(&self.certs, CA).key.exists() {
            return format!("run `{command}` where the CA's key is, and copy the new files to {certs}");
        }
        let is_plain = certs.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
        let certs = if is_plain { certs } else { format!("'{}'", certs.replace('\'', r"'\''")) };
        format!("run `{command} --certs {certs}`")
    }
}

/// The credentials that the environment configures for a node. A container's health check has no shell that could pass
/// them as arguments.
fn credentials_of_node() -> Option<Result<Credentials, TlsError>> {
    let path = |variable| std::env::var_os(variable).map(PathBuf::from);
    let existing = |variable| path(variable).filter(|path| path.exists());
    if let Some(issuer) = existing("ZRAFT_ISSUER").filter(|_| existing("ZRAFT_CERT").is_none()) {
        let node = std::env::var("ZRAFT_NODE").ok()?.parse().ok()?;
        let files = IssuerFiles { issuer, ca: path("ZRAFT_CA"), crl: None, node, hosts: Vec::new() };
        return Some(Credentials::from_issuer(files));
    }
    let files = TlsFiles { ca: path("ZRAFT_CA")?, cert: path("ZRAFT_CERT")?, key: path("ZRAFT_KEY")?, crl: None };
    Some(Credentials::load(&files))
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

/// The timeout of a session that only holds triggers.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster to write to and to read from.
#[derive(Debug, Args)]
pub(in crate::cli) struct Cluster {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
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
        Ok(LightSession::with_options(self.client_as(caller)?, self.peers.0.clone(), self.options()))
    }

    /// Opens a session, which can have triggers. It discards its notices.
    pub(in crate::cli) async fn open(&self, client: Client) -> Result<Session, SessionFailure> {
        let opened = Session::connect_with(client, self.peers.0.clone(), SESSION_TIMEOUT, self.options()).await;
        opened.map(|(session, _)| session)
    }

    pub(in crate::cli) fn client_as(&self, caller: &ActingAs) -> Result<Client, Failure> {
        Ok(caller.client(self.identity.client()?))
    }

    fn options(&self) -> SessionOptions {
        let default = SessionOptions::default();
        let request_timeout = Duration::from_millis(self.timeout_ms);
        // A user who sets a longer timeout expects a single attempt to take longer too.
        let attempt_timeout = default.attempt_timeout.max(request_timeout / ATTEMPTS);
        SessionOptions { request_timeout, attempt_timeout, ..default }
    }
}

/// Some peers of a cluster, parsed from `name@host:port`, separated by commas, or from its name and `ZRAFT_NODES`.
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
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let peers = if is_name(text) {
            let nodes =
                nodes_of_environment().map_err(|advice| format!("{}; {advice}", ParseError::Peer(text.into())))?;
            bare_name::remember_name(text, &nodes);
            nodes.peers(text)
        } else {
            text.split(',').map(|peer| peer.trim().parse()).collect()
        };
        peers.map(Self).map_err(|error| error.to_string())
    }
}

/// Whether an argument is meant as the bare name of a cluster, and not as peers or a node.
pub(in crate::cli) fn is_name(text: &str) -> bool {
    !text.is_empty() && !text.contains(['@', ':', ','])
}

/// The nodes that `ZRAFT_NODES` names, or else the node of the tunnel, or what to do about it.
pub(in crate::cli) fn nodes_of_environment() -> Result<Nodes, String> {
    match std::env::var(Nodes::VARIABLE).ok().map(|nodes| plain(&nodes).to_owned()).filter(|nodes| !nodes.is_empty()) {
        Some(nodes) => nodes.parse().map_err(|error| format!("in ZRAFT_NODES, {error}")),
        None if let Some(address) = tunnel::address() => Ok(address.clone().into()),
        None => Err("for a cluster's bare name, set ZRAFT_NODES to any node of its fleet, or as `zraft dev` prints it"
            .to_owned()),
    }
}
