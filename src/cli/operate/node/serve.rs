//! `zraft serve`: runs a node until a signal stops it.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::cli::common::logging::log;
use crate::cli::common::output::{Failure, UNOPTIMIZED};
use crate::cli::common::runtime::runtime;
use crate::cli::common::signals::Signals;
use crate::cli::compile;
use crate::server::config::SettingsError;
use crate::server::node::{AllSettings, Config, ConfigError, HttpConfig, HttpTls, Node, path_parser};
use crate::transport::TlsError;

#[derive(Debug, Args)]
pub(in crate::cli) struct Serve {
    /// TOML file with settings. Flags and environment variables override it.
    #[arg(long, value_name = "FILE", env = "ZRAFT_CONFIG", value_parser = path_parser())]
    config: Option<PathBuf>,
    /// Unless `http_addr` is set, serve HTTP on 127.0.0.1, at the node's port number, if that TCP port is free.
    #[arg(long, env = "ZRAFT_LOCAL_HTTP")]
    local_http: bool,
    #[command(flatten)]
    settings: AllSettings,
}

/// How often a node checks whether its certificate has become valid.
const CERTIFICATE_POLL: Duration = Duration::from_secs(1);

impl Serve {
    pub(in crate::cli) fn run(self) -> Result<(), Failure> {
        let file = self.config.as_deref().map(AllSettings::load).transpose()?.unwrap_or_default();
        let (settings, compiler) = (self.settings.or(file), compile::compiler()?);
        log("info", settings.base.log_format.unwrap_or_default());
        settings.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        #[cfg(feature = "planted")]
        inject()?;
        let options = settings.options()?;
        let mut config =
            when_valid(|| settings.clone().into_config(compiler.clone()), || std::thread::sleep(CERTIFICATE_POLL))?;
        let has_tunnel_on_port = options.tunnel_listen.is_some_and(|tunnel| tunnel.port() == config.node.port());
        if self.local_http && config.http.is_none() && !has_tunnel_on_port {
            config.http = local_http(config.node.port());
        }
        let node = Node::start_with(config, options)?;
        stop_on_signal(&node)?;
        if cfg!(debug_assertions) {
            tracing::warn!("{UNOPTIMIZED}");
        }
        Ok(node.wait()?)
    }
}

/// The listener that the packages enable. The operator has not asked for it, so it must not keep the node from starting.
fn local_http(port: u16) -> Option<HttpConfig> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    if let Err(error) = TcpListener::bind(address) {
        tracing::warn!(%address, %error, "the node serves no HTTP; set `http_addr` to a free address");
        return None;
    }
    Some(HttpConfig::new(address, HttpTls::Auto))
}

/// Loads the configuration, and waits if the certificate is not valid yet. A host without a battery-backed clock starts
/// in 1970 until its clock is set. If the node exited then, a service manager might give up restarting it.
fn when_valid(
    mut load: impl FnMut() -> Result<Config, SettingsError>,
    mut wait: impl FnMut(),
) -> Result<Config, SettingsError> {
    let mut is_logged = false;
    loop {
        match load() {
            Err(SettingsError::Invalid(ConfigError::Tls(error @ TlsError::NotYetValid { .. }))) => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::error!(%error, "waiting until the certificate is valid; check this machine's clock");
                }
                wait();
            }
            loaded => return loaded,
        }
    }
}

/// Injects the bug that `ZRAFT_PLANTED` names into this process. Such a build is for tests only, and refuses to run
/// without a bug.
#[cfg(feature = "planted")]
fn inject() -> Result<(), Failure> {
    use crate::util::fault_injection::{self, Bug};
    let name = std::env::var("ZRAFT_PLANTED").unwrap_or_default();
    let bug = Bug::named(&name).ok_or_else(|| {
        let names = Bug::ALL.map(|(name, _)| name).join(", ");
        Failure::usage(format!("this build is for tests only: set ZRAFT_PLANTED to the bug to inject ({names})"))
    })?;
    fault_injection::inject(bug);
    tracing::error!(%name, "THIS NODE HAS A BUG, planted on purpose for tests: do not use it for real data");
    Ok(())
}

/// Shuts the node down gracefully on the first SIGINT or SIGTERM, and stops it immediately on the second.
pub(in crate::cli) fn stop_on_signal(node: &Node) -> Result<(), Failure> {
    let stopper = node.stopper();
    let runtime = runtime()?;
    let mut signals = runtime.block_on(async { Signals::listen() })?;
    let wait = move || {
        for _ in 0..2 {
            runtime.block_on(signals.received());
            stopper.stop();
        }
    };
    let spawned = std::thread::Builder::new().name("zraft-signals".to_owned()).spawn(wait);
    spawned.map(drop).map_err(|error| Failure::failed(format!("the system refused a thread: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_waits_until_its_certificate_is_valid_and_fails_at_other_errors() {
        let early = || TlsError::NotYetValid { what: "certificate".to_owned(), when: "2026".to_owned() };
        let mut outcomes = vec![ConfigError::Missing("node"), early().into(), early().into()];
        let mut waited = 0;
        let loaded = when_valid(|| Err(outcomes.pop().unwrap().into()), || waited += 1);
        assert!(matches!(loaded, Err(SettingsError::Invalid(ConfigError::Missing("node")))));
        assert_eq!(waited, 2);
    }
}
