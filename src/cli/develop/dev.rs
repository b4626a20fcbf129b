//! `zraft dev`: local clusters for development.

mod deployment;
mod endpoints;
mod printer;

use std::net::{TcpListener, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use clap::Args;
use serde_json::json;

use crate::bundled;
use crate::cli::common::component_file::read_component;
use crate::cli::common::logging::log;
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::runtime;
use crate::cli::common::signals::Signals;
use crate::cli::compile;
use crate::cli::develop::dev::deployment::{Deployment, cluster_names, create_or_upgrade};
use crate::cli::develop::dev::endpoints::EndpointsFile;
use crate::cli::develop::dev::printer::Printer;
use crate::client::NewCluster;
use crate::server::node::LogFormat;
use crate::tools::local::{ADMIN, LocalCluster, LocalConfig, LocalHttp, PEER_NAME, bind};
use crate::tools::project::{Builder, ClientFile, Project, is_service};
use crate::types::PeerId;

/// Maximum number of local nodes.
const MAX_NODES: u16 = 7;

/// The client whose token is printed.
const CLIENT: &str = "dev";

#[derive(Debug, Args)]
pub(in crate::cli) struct Dev {
    /// Build the project in this directory and run it, and again whenever a file is saved. Its cluster is named NAME, or
    /// after the directory.
    #[arg(value_name = "[NAME=]DIR", value_parser = NamedComponent::of_project)]
    project: Option<NamedComponent>,
    /// Keep a typed client of the project's service in this .ts, .py or .rs file. May be repeated. [default:
    /// `client-api.ts` or `client_api.py` in a project of that language]
    #[arg(long, value_name = "FILE", requires = "project", value_parser = |file: &str| ClientFile::new(file.into()))]
    client: Vec<ClientFile>,
    /// Number of nodes, from 1 to 7.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_NODES)))]
    nodes: u16,
    /// UDP port of the first node, and its TCP port for HTTP. The others use the following ports.
    #[arg(long, default_value_t = 7400)]
    port: u16,
    /// Directory for data and certificates, which are reused on the next start.
    #[arg(long, value_name = "DIR", default_value = "zraft-dev")]
    data: PathBuf,
    /// Also run this component: a file, or a bundled one such as `seats`. Its cluster is named NAME, or after the file.
    /// An existing cluster of that name is upgraded. May be repeated.
    #[arg(long, visible_alias = "backend", value_name = "[NAME=]FILE")]
    service: Vec<NamedComponent>,
    /// Serve the files of this directory at `/app/`, for a web page that calls your services. It is reachable only from
    /// this host.
    #[arg(long, value_name = "DIR")]
    page: Option<PathBuf>,
    /// A file with the tables `[endpoints.NAME]` and `[webhooks.NAME]` of a node's configuration. [default:
    /// `endpoints.toml` in the project]
    #[arg(long, value_name = "FILE")]
    endpoints: Option<PathBuf>,
}

/// A component to run, or the directory of its project.
#[derive(Clone, Debug, PartialEq)]
struct NamedComponent {
    name: String,
    file: PathBuf,
}

impl std::str::FromStr for NamedComponent {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, file) = text.split_once('=').map_or((None, text), |(name, file)| (Some(name), file));
        let file = PathBuf::from(file);
        let name = name.or_else(|| file.file_stem()?.to_str()).ok_or("it names no file")?.to_owned();
        Self::new(name, file, "NAME=FILE")
    }
}

impl NamedComponent {
    fn of_project(text: &str) -> Result<Self, String> {
        let (name, dir) = text.split_once('=').map_or((None, text), |(name, dir)| (Some(name), dir));
        let real = std::fs::canonicalize(dir).map_err(|error| error.to_string())?;
        if !real.is_dir() {
            return Err("it is not a directory; run a built component with --service FILE".to_owned());
        }
        let name = name.or_else(|| real.file_name()?.to_str()).unwrap_or_default();
        if name == PEER_NAME {
            return Err(format!("{name} is the cluster that `zraft dev` always runs; choose another name: NAME=DIR"));
        }
        Self::new(name.to_owned(), dir.into(), "NAME=DIR")
    }

    fn new(name: String, file: PathBuf, form: &str) -> Result<Self, String> {
        let any_node = "127.0.0.1:1".parse().expect("a constant address");
        PeerId::new(&name, any_node).map_err(|error| format!("{error}; choose another name: {form}"))?;
        Ok(Self { name, file })
    }
}

impl Dev {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        // All nodes are in this process, so their links break only when it stops.
        // The printer shows what components log, and their failures, which each replica would repeat at each replay.
        let filter = "warn,zraft::transport::quic::peer=error,zraft::backend=off,\
                      zraft::replica::apply_control=error,zraft::replica::upgrades=error";
        log(filter, LogFormat::Text);
        let components = self.service.iter().map(|service| Ok((service.name.as_str(), read_component(&service.file)?)));
        let components: Vec<_> = components.collect::<Result<_, Failure>>()?;
        let project = self.project.as_ref().map(|named| Project::open(&named.file).map(|it| (named.name.as_str(), it)));
        let project = project.transpose()?;
        let file = EndpointsFile::load(self.endpoints.as_deref(), self.project.as_ref().map(|named| &*named.file))?;

        let sockets = self.bind().map_err(|failure| failure.with_advice("choose other ports with --port"))?;
        let http = self.http(&sockets)?;
        let has_http = http != LocalHttp::Off;
        let mut config = LocalConfig { http, ..LocalConfig::new(compile::compiler()?) };
        config.options.endpoints = file.endpoints.clone();
        // The nodes report ready only once a script can use all clusters, and read what is printed about them.
        let is_deploying = Arc::clone(&config.options.is_deploying);
        is_deploying.store(true, Ordering::Release);

        let mut printer = Printer::install();
        let local = LocalCluster::start(&self.data, sockets, config)?;
        if let Some(path) = file.used() {
            output.say(format_args!("the nodes use {}: {}", path.display(), file.endpoints.summary()));
        }

        let runtime = runtime()?;
        let served = runtime.block_on(async {
            // Handle signals before the nodes answer, since a script may then stop this process.
            let mut signals = Signals::listen()?;
            let client = local.admin()?;
            let serve = async {
                let existing = cluster_names(&local, &client).await?;
                if existing.is_empty() {
                    client.create(NewCluster::new(local.peers(), Bytes::from_static(bundled::KV))).await?;
                }
                for (name, component) in &components {
                    create_or_upgrade(&local, &client, name, component.clone(), existing.contains(*name)).await?;
                }

                let token = if has_http { Some(local.token(CLIENT)?) } else { None };
                let mut kinds: Vec<_> = components.iter().map(|(name, bytes)| (*name, is_service(bytes))).collect();
                let Some((name, project)) = project else {
                    self.explain(&local, &kinds, token.as_deref(), output);
                    is_deploying.store(false, Ordering::Release);
                    return std::future::pending::<Result<(), Failure>>().await;
                };
                let mut deployment = self.deployment(name, project, &local)?;
                deployment.next(&local, &client, output).await?;
                kinds.push((name, deployment.is_service()));
                self.explain(&local, &kinds, token.as_deref(), output);
                while !deployment.is_current() {
                    deployment.next(&local, &client, output).await?;
                }
                is_deploying.store(false, Ordering::Release);
                loop {
                    deployment.next(&local, &client, output).await?;
                }
            };
            tokio::select! {
                // Ctrl-C also ends a running compiler, which is no failure.
                biased;
                () = signals.received() => Ok(()),
                served = serve => served,
                never = printer.run(&client, local.addresses()) => never,
                never = file.watch() => never,
            }
        });

        // If a component failed to start, its last lines are likely to say why.
        printer.flush();
        served?;
        output.say("\nstopping; the data stays");
        Ok(runtime.block_on(local.stop())?)
    }

    /// Binds the UDP port of each node.
    fn bind(&self) -> Result<Vec<UdpSocket>, Failure> {
        let mut sockets = Vec::new();
        for number in 0..self.nodes {
            let port = self.port.checked_add(number).ok_or_else(|| Failure::usage("the highest port is 65535"))?;
            sockets.push(bind(port)?);
        }
        Ok(sockets)
    }

    /// Decides what the nodes with these sockets serve over HTTP.
    fn http(&self, sockets: &[UdpSocket]) -> Result<LocalHttp, Failure> {
        // Another program might be using the TCP ports. The cluster also works without HTTP.
        let is_free = |socket: &UdpSocket| socket.local_addr().is_ok_and(|address| TcpListener::bind(address).is_ok());
        let has_http = sockets.iter().all(is_free);

        if let Some(page) = &self.page {
            if !has_http {
                return Err(Failure::usage(
                    "another program has the TCP ports, so no page can be served: choose others with --port",
                ));
            }
            if !page.join("index.html").is_file() {
                return Err(Failure::usage(format!("there is no index.html in {}", page.display())));
            }
        }
        Ok(if has_http { LocalHttp::On { page: self.page.clone() } } else { LocalHttp::Off })
    }

    fn deployment<'a>(&self, name: &'a str, project: Project, local: &LocalCluster) -> Result<Deployment<'a>, Failure> {
        let default = project.client_file().and_then(|file| ClientFile::new(file).ok());
        let clients = if self.client.is_empty() { default.into_iter().collect() } else { self.client.clone() };
        let node_dirs = (0..local.addresses().len()).map(|number| local.node_dir(number)).collect();
        Deployment::start(name, Builder::new(project, self.data.clone(), node_dirs), clients)
    }

    /// Prints how to use the clusters. `components` has their names, and whether they are services. `token` is for calls
    /// over HTTP, or `None` if the nodes do not serve HTTP.
    fn explain(&self, local: &LocalCluster, components: &[(&str, bool)], token: Option<&str>, output: Output) {
        let peers: Vec<_> = local.peers().iter().map(ToString::to_string).collect();
        // Absolute, so that it works in another working directory.
        let certs = std::path::absolute(local.certs()).unwrap_or_else(|_| local.certs());
        let http = format!("http://{}", local.addresses()[0]);
        let console = token.map(|_| format!("{http}/console"));
        let about_http = match token {
            Some(token) => format!(
                "The console is at {http}/console. For calls over HTTP, you are the client '{CLIENT}' with this token:\n\n  \
                 export TOKEN={token}\n\n"
            ),
            None => "There is no HTTP, since another program has the TCP ports. ".to_owned(),
        };
        let (subject, kv_commands) = match self.project {
            Some(_) => ("zraft", String::new()),
            None => (
                "A kv cluster",
                format!("zraft kv put {PEER_NAME} greeting hello\n  zraft kv get {PEER_NAME} greeting\n  "),
            ),
        };
        let text = format!(
            "{subject} is running on {count} local nodes. Try it in another terminal:\n\n  \
             export ZRAFT_CERTS={certs} ZRAFT_NODES={nodes}\n  \
             {kv_commands}zraft status {nodes}\n\n\
             {about_http}Files are in {data}. Ctrl-C stops the nodes; the data stays.",
            count = peers.len(),
            certs = certs.display(),
            nodes = local.nodes(),
            data = self.data.display(),
        );
        let services: Vec<_> = components.iter().map(|(name, _)| local.peers_named(name)).collect();
        let calls = components.iter().map(|(name, is_service)| {
            if !is_service {
                return format!("\n  zraft write {name} COMMAND\n  zraft query {name} QUERY");
            }
            let service = format!("{http}/v1/{name}");
            let by_http = token.map(|token| {
                format!(
                    "\n  curl -H \"authorization: Bearer $TOKEN\" {service}/query/FUNCTION\n  \
                     in a browser: {service}/openapi.json?access_token={token}"
                )
            });
            format!("\n  zraft call {name} FUNCTION ARGUMENT…{}", by_http.unwrap_or_default())
        });
        let calls: String = calls.collect();
        let text = if calls.is_empty() {
            text
        } else {
            format!("{text}\n\nYour components, whose output appears below:\n{calls}")
        };
        // The token goes into the URL fragment, which browsers never send to a server.
        let nodes: Vec<_> = local.addresses().iter().map(|node| format!("http://{node}")).collect();
        let page = self.page.as_ref().zip(token);
        let page = page.map(|(_, token)| format!("{http}/app/#token={token}&nodes={}", nodes.join(",")));
        let text = match &page {
            Some(page) => format!("{text}\n\nYour page:\n\n  {page}"),
            None => text,
        };
        let services: Vec<Vec<_>> =
            services.iter().map(|peers| peers.iter().map(ToString::to_string).collect()).collect();
        output.result(
            text,
            &json!({
                "peers": peers, "certs": certs, "identity": ADMIN, "console": console, "token": token,
                "services": services, "page": page, "nodes": local.addresses(),
            }),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_named_after_its_file_unless_a_name_is_given() {
        let named = |text: &str| text.parse::<NamedComponent>().map(|service| (service.name, service.file));
        assert_eq!(named("seats"), Ok(("seats".to_owned(), "seats".into())));
        assert_eq!(named("a/b.wasm"), Ok(("b".to_owned(), "a/b.wasm".into())));
        assert_eq!(named("shop=a/b.wasm"), Ok(("shop".to_owned(), "a/b.wasm".into())));
        assert!(named("").is_err() && named("a@b=c.wasm").is_err());
    }

    #[test]
    fn a_project_is_named_after_its_directory() {
        let named = |text: &str| NamedComponent::of_project(text).map(|project| project.name);
        assert_eq!([named("src/.."), named("shop=src")], [named("."), Ok("shop".to_owned())]);
        assert_eq!(named("src/cli/."), Ok("cli".to_owned()));
        assert!(["kv=src", "Cargo.toml", "missing"].iter().all(|text| named(text).is_err()));
    }
}
