//! Resolves host names.
//!
//! If the first name server is silent, the OS waits five seconds before it asks the second. A lookup therefore has its
//! own timeout and keeps running after its caller has given up, so that the next attempt finds the result. The last
//! addresses of each host are cached for when name servers are slow or down.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

/// How long a dial waits for a lookup: enough for the second name server to answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(7);

/// How long a dial waits for a lookup if it can fall back to cached addresses.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of addresses used per host.
const MAX_ADDRESSES: usize = 8;

/// Maximum number of hosts whose addresses are cached.
const MAX_HOSTS: usize = 1024;

type LookupResult = Result<Vec<IpAddr>, String>;

/// Resolves names. Concurrent callers share one lookup.
pub(super) struct Resolver {
    hosts: Arc<Mutex<BTreeMap<String, Host>>>,
    lookup_timeout: Duration,
    refresh_timeout: Duration,
}

impl Default for Resolver {
    fn default() -> Self {
        Self { hosts: Arc::default(), lookup_timeout: LOOKUP_TIMEOUT, refresh_timeout: REFRESH_TIMEOUT }
    }
}

#[derive(Default)]
struct Host {
    /// The result of the last successful lookup.
    last: Vec<IpAddr>,
    /// The lookup in progress.
    running: Option<watch::Receiver<Option<LookupResult>>>,
}

impl Resolver {
    /// Returns the addresses of a host, or why there are none.
    pub(super) async fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
        let with_port = |found: Vec<IpAddr>| found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect();
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(with_port(vec![address]));
        }
        let name = host.to_owned();
        let lookup = async move {
            let found = tokio::net::lookup_host((name.as_str(), port)).await.map_err(|error| error.to_string())?;
            Ok(found.map(|address| address.ip()).take(MAX_ADDRESSES).collect())
        };
        self.resolve_with(host, lookup).await.map(with_port)
    }

    /// Like [`Self::resolve`], but runs `lookup` unless one is already in progress.
    async fn resolve_with(
        &self,
        host: &str,
        lookup: impl Future<Output = LookupResult> + Send + 'static,
    ) -> LookupResult {
        let (last, mut running) = self.start(host, lookup);
        let limit = if last.is_empty() { self.lookup_timeout } else { self.refresh_timeout };
        let found = match timeout(limit, running.wait_for(Option::is_some)).await {
            Ok(Ok(found)) => found.clone().unwrap_or_else(|| Ok(Vec::new())),
            Ok(Err(_)) => Err("the lookup was cancelled".to_owned()),
            Err(_) => Err(format!("no name server has answered within {limit:?}")),
        };
        match found {
            Ok(found) if !found.is_empty() => Ok(found),
            _ if !last.is_empty() => Ok(last),
            Ok(_) => Err("it has no address".to_owned()),
            error => error,
        }
    }

    /// Starts a lookup unless one is in progress. Returns the cached addresses and the running lookup.
    fn start(
        &self,
        host: &str,
        lookup: impl Future<Output = LookupResult> + Send + 'static,
    ) -> (Vec<IpAddr>, watch::Receiver<Option<LookupResult>>) {
        let mut hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        if hosts.len() >= MAX_HOSTS && !hosts.contains_key(host) {
            hosts.pop_first();
        }
        let known = hosts.entry(host.to_owned()).or_default();
        if let Some(running) = &known.running {
            return (known.last.clone(), running.clone());
        }
        let (sender, running) = watch::channel(None);
        known.running = Some(running.clone());
        let last = known.last.clone();
        drop(hosts);
        let (hosts, host) = (Arc::clone(&self.hosts), host.to_owned());
        tokio::spawn(async move {
            let found = lookup.await;
            if let Some(known) = hosts.lock().unwrap_or_else(PoisonError::into_inner).get_mut(&host) {
                known.running = None;
                if let Ok(found) = &found
                    && !found.is_empty()
                {
                    known.last.clone_from(found);
                }
            }
            sender.send_replace(Some(found));
        });
        (last, running)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    const FIRST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const SECOND: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    async fn never() -> LookupResult {
        std::future::pending().await
    }

    fn resolver() -> Resolver {
        let timeout = Duration::from_millis(20);
        Resolver { lookup_timeout: timeout, refresh_timeout: timeout, ..Resolver::default() }
    }

    #[tokio::test]
    async fn a_slow_lookup_continues_and_the_next_attempt_has_its_result() {
        let resolver = resolver();
        let (answer, answered) = oneshot::channel();
        let slow = async move { Ok(vec![answered.await.unwrap()]) };
        let error = resolver.resolve_with("h", slow).await.unwrap_err();
        assert!(error.contains("no name server has answered within 20ms"), "{error}");
        answer.send(FIRST).unwrap();
        assert_eq!(resolver.resolve_with("h", never()).await, Ok(vec![FIRST]), "it joins the first lookup");
    }

    #[tokio::test]
    async fn the_last_addresses_are_used_until_there_are_new_ones() {
        let resolver = resolver();
        let found = |address| async move { Ok(vec![address]) };
        assert_eq!(resolver.resolve_with("h", found(FIRST)).await, Ok(vec![FIRST]));
        let failed = async { Err("no answer".to_owned()) };
        assert_eq!(resolver.resolve_with("h", failed).await, Ok(vec![FIRST]));
        assert_eq!(resolver.resolve_with("h", found(SECOND)).await, Ok(vec![SECOND]));
        assert_eq!(resolver.resolve_with("h", never()).await, Ok(vec![SECOND]));
    }

    #[tokio::test]
    async fn an_address_needs_no_lookup() {
        assert_eq!(Resolver::default().resolve("::1", 7).await, Ok(vec!["[::1]:7".parse().unwrap()]));
    }
}
