//! The certificates with which clients have lately connected to a node, so that it can announce their expiry.
//!
//! Handshakes add to the table. Requests never touch it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::expiry::{ChainExpiry, DAY_S, Expiry};
use super::identity::Role;

/// Maximum number of certificates. Those that expire last give way.
const MAX_CLIENTS: usize = 1024;

/// Maximum number of clients that warnings name.
const MAX_NAMED_CLIENTS: usize = 10;

/// How long a client is remembered after its connections have closed. This covers a daily job, and ends the warning
/// about a client that is retired, or that has taken its new certificate to another node.
const RETENTION_S: u64 = 2 * DAY_S;

/// How each warning about a client begins. Only administrators and nodes get these.
pub(crate) const CLIENT_WARNING: &str = "a recent client needs a new certificate: ";

#[derive(Default)]
pub(super) struct RecentClients(Mutex<Clients>);

/// By identity and end of the chain. The processes of an application share an identity, but renew one by one.
type Clients = BTreeMap<(Role, u64), RecentClient>;

/// A client counts as connected while this exists.
#[derive(Clone, Default)]
pub(crate) struct Presence(Arc<()>);

struct RecentClient {
    expiry: ChainExpiry,
    seen_s: u64,
    presence: Presence,
}

impl RecentClients {
    pub(super) fn connected(&self, expiry: ChainExpiry, now_s: u64) -> Presence {
        let mut clients = self.lock();
        let key = (expiry.identity.clone(), expiry.until_s());
        let presence = clients.get(&key).map(|known| known.presence.clone()).unwrap_or_default();
        clients.insert(key, RecentClient { expiry, seen_s: now_s, presence: presence.clone() });

        if clients.len() > MAX_CLIENTS
            && let Some(last) = clients.keys().max_by_key(|(_, until_s)| *until_s).cloned()
        {
            clients.remove(&last);
        }
        presence
    }

    /// Forgets the clients that have been away for long. Call it regularly: it also notes who is still connected.
    pub(super) fn sweep(&self, now_s: u64) {
        self.current().retain(|_, client| {
            if client.is_connected() {
                client.seen_s = now_s;
            }
            // A short-lived certificate is forgotten sooner, since its holder is often short-lived too.
            let retention_s = client.expiry.links.iter().map(Expiry::notice_s).fold(RETENTION_S, u64::min);
            now_s.abs_diff(client.seen_s) <= retention_s
        });
    }

    /// When the first of their certificates ends.
    pub(super) fn until_s(&self) -> Option<u64> {
        self.current().values().map(|client| client.expiry.until_s()).min()
    }

    /// Names the clients whose certificates end soon, the earliest first.
    pub(super) fn warnings(&self, last_ca: &Expiry, now_s: u64) -> Vec<String> {
        let due = |client: &RecentClient| Some((client.expiry.until_s(), client.expiry.warning(last_ca, now_s)?));
        let mut due: Vec<_> = self.current().values().filter_map(due).collect();
        due.sort();

        let unnamed = due.len().saturating_sub(MAX_NAMED_CLIENTS);
        let rest = (unnamed > 0).then(|| format!("so do {unnamed} more, which are named once these have theirs"));
        let named = due.into_iter().take(MAX_NAMED_CLIENTS).map(|(_, warning)| warning);
        named.chain(rest).map(|warning| format!("{CLIENT_WARNING}{warning}")).collect()
    }

    /// The table without the certificates that are renewed: nobody uses them, and their identity has a later one.
    fn current(&self) -> MutexGuard<'_, Clients> {
        let mut clients = self.lock();
        let pairs = clients.iter().zip(clients.keys().skip(1));
        let renewed = pairs.filter(|((key, client), next)| key.0 == next.0 && !client.is_connected());
        let renewed: Vec<_> = renewed.map(|((key, _), _)| key.clone()).collect();
        for key in renewed {
            clients.remove(&key);
        }
        clients
    }

    fn lock(&self) -> MutexGuard<'_, Clients> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RecentClient {
    fn is_connected(&self) -> bool {
        Arc::strong_count(&self.presence.0) > 1
    }
}

#[cfg(test)]
mod tests {
    use x509_parser::time::ASN1Time;

    use super::*;
    use crate::transport::pki::expiry::Kind;

    fn expiry(kind: Kind, until_day: u64) -> Expiry {
        let time = |day: u64| ASN1Time::from_timestamp((day * DAY_S).try_into().unwrap()).unwrap();
        Expiry::new(kind, String::new(), time(0), time(until_day))
    }

    fn chain(name: &str, until_day: u64) -> ChainExpiry {
        ChainExpiry { identity: Role::Client(name.to_owned()), links: vec![expiry(Kind::Leaf, until_day)] }
    }

    fn warnings(clients: &RecentClients, day: u64) -> Vec<String> {
        clients.sweep(day * DAY_S);
        clients.warnings(&expiry(Kind::LastCa, 9_000), day * DAY_S)
    }

    #[test]
    fn a_client_is_named_until_it_renews_or_stays_away() {
        let clients = RecentClients::default();
        let (ann, bob) = (clients.connected(chain("ann", 365), 0), clients.connected(chain("bob", 366), 0));
        assert!(warnings(&clients, 334).is_empty());
        assert_eq!(clients.until_s(), Some(365 * DAY_S));
        assert_eq!(warnings(&clients, 340).len(), 2);

        let _renewed = clients.connected(chain("bob", 700), 340 * DAY_S);
        assert_eq!(warnings(&clients, 340).len(), 2, "another process of bob still has the old certificate");

        drop((ann, bob));
        let named = warnings(&clients, 342);
        assert_eq!(named.len(), 1, "{named:?}");
        assert!(named[0].contains("on 1971-01-01: run `zraft cert client ann --replace`"), "{named:?}");

        assert!(warnings(&clients, 343).is_empty());
        assert_eq!(clients.until_s(), Some(700 * DAY_S));
    }

    #[test]
    fn a_full_table_keeps_the_clients_that_expire_first() {
        let clients = RecentClients::default();
        for number in 0..MAX_CLIENTS + 5 {
            clients.connected(chain(&number.to_string(), 365), 350 * DAY_S);
        }
        clients.connected(chain("urgent", 351), 350 * DAY_S);

        assert_eq!(clients.lock().len(), MAX_CLIENTS);
        let warnings = warnings(&clients, 350);
        assert_eq!(warnings.len(), MAX_NAMED_CLIENTS + 1);
        assert!(warnings[0].contains("urgent"), "{warnings:?}");
    }
}
