//! Decides which processes may represent other nodes: only those whose files still hold everything that they promised.
//!
//! A certificate proves a node's address, but not that its files are current. Each connection between nodes therefore
//! starts with the [`History`] of the sender's store, which the receiver compares with what it has seen of that node
//! before (`store::rollback_detection`). There are four cases:
//!
//! - *The files were rolled back to an older copy.* The node's messages are ignored. It is sent an opening that its
//!   files lack, which it can verify. Its peers then stop voting and are replaced, its store starts a new history, and
//!   its messages are accepted again.
//! - *The files are a copy, and the original is still running.* The original is accepted and the copy is not, whichever
//!   was opened last, since only the original has kept the promises made after the copy was taken. The original is
//!   probed on its existing connection, where only that process can respond. After an ordinary restart, no process is
//!   left there.
//! - *The copy was accepted while the original was partitioned or paused, and the original then reappears.* Each has
//!   missed the other's promises, so neither is accepted until an operator restarts one with an empty directory.
//! - *The directory is new.* This is allowed: either the node has no peers yet, or their clusters know what happened to
//!   them. Operators get a warning.
//!
//! Two cases cannot be detected: a process whose memory was copied together with its files, and older files while no
//! node that has seen newer ones is reachable.
//!
//! In the latter case, the need for a majority still protects clusters with several members. But a peer that is alone
//! according to its files needs no votes. If its cluster has grown since, it leads and serves its old state until
//! another node reaches it. The event loop therefore announces its startup to all nodes that the files know, and such
//! peers briefly wait for a reply (`event_loop::store_histories`). There is no protection if the files know no other
//! node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::codec;
use crate::store::{History, HistoryCheck, RollbackDetector, Seeds, SeenOpening, StoreError, StoreId};
use crate::transport::{CloseCode, Connection, PeerReceiver};
use crate::types::{Incarnation, NodeAddr};
use crate::util::task;

/// How long a process has to respond to a probe before another may take its place.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of nodes with a warning.
const MAX_WARNINGS: usize = 64;

/// This node's own history, and the processes that represent other nodes. Clones share the state.
#[derive(Clone)]
pub(crate) struct StoreHistories {
    node: NodeAddr,
    pub(crate) rollback_detector: RollbackDetector,
    state: Arc<Mutex<HistoriesState>>,
}

#[derive(Default)]
struct HistoriesState {
    /// The processes of the admitted connections, keyed by the number of their [`Admission`].
    processes: BTreeMap<u64, Process>,
    next_number: u64,
    warnings: BTreeMap<NodeAddr, Warning>,
}

/// A process of another node, as seen through one of its connections.
#[derive(Clone)]
struct Process {
    node: NodeAddr,
    history: History,
    connection: Connection,
    connected_at: Instant,
}

impl Process {
    /// Whether another connection comes from the same socket. Two live processes never share a socket, so either it is
    /// the same process, or one of them has exited.
    fn has_socket_of(&self, other: &Self) -> bool {
        self.connection.remote() == other.connection.remote()
    }
}

/// A warning about a node, for the operator.
struct Warning {
    text: String,
    at: Instant,
}

/// A connection's messages are accepted while this exists.
pub(crate) struct Admission {
    state: Arc<Mutex<HistoriesState>>,
    number: u64,
    /// Whether the node has a different store than before, in which case its former peers might be lost.
    pub(crate) has_begun_anew: bool,
}

impl Drop for Admission {
    fn drop(&mut self) {
        lock(&self.state).processes.remove(&self.number);
    }
}

/// Why a connection was not admitted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Declined {
    #[error("its history is invalid")]
    Malformed,
    #[error("its files were put back to an older copy: its peers are to be replaced")]
    Outdated(SeenOpening),
    #[error(
        "its files are a copy of those of the node at {original}, which runs and has been connected for {} s: stop it, \
         or give it a directory and an address of its own",
        connected.as_secs()
    )]
    Copy { original: SocketAddr, connected: Duration },
    #[error("its files were in use by two processes at a time: stop it, and start it with an empty directory")]
    Split,
    #[error("it has the address and certificate of this node, and other files: stop it, or give it its own")]
    Namesake,
    #[error("another process has taken its place")]
    Gone,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the node is stopping")]
    Stopping,
}

impl StoreHistories {
    pub(crate) fn new(node: NodeAddr, rollback_detector: RollbackDetector) -> Self {
        Self { node, rollback_detector, state: Arc::default() }
    }

    /// Encodes the history of this node's store, which is sent first on each connection.
    pub(crate) fn greeting(&self) -> Vec<u8> {
        codec::encode(&self.rollback_detector.history())
    }

    /// Whether a peer of this node has forgotten votes and entries.
    pub(crate) fn is_outdated(&self, peer: Incarnation) -> bool {
        self.rollback_detector.is_outdated(peer)
    }

    /// Whether a peer was alone in its cluster when the files were found to be an older copy.
    pub(crate) fn was_alone(&self, peer: Incarnation) -> bool {
        self.rollback_detector.was_alone(peer)
    }

    /// Decides whether to accept the messages of a new connection. Any state that the decision depends on is durable
    /// when this returns. Nodes that send no history are always accepted.
    pub(crate) async fn admit(&self, receiver: &PeerReceiver) -> Result<Option<Admission>, Declined> {
        let (node, connection) = (receiver.sender(), receiver.connection());
        let Some(greeting) = receiver.greeting().filter(|greeting| !greeting.is_empty()) else { return Ok(None) };
        // While a peer is being replaced on its own node, two members of a cluster live there, and the node dials
        // itself. It must not check that history like another node's: recording a copy's history would make its own
        // look outdated.
        if *node == self.node {
            return if greeting[..] == self.greeting()[..] { Ok(None) } else { Err(Declined::Namesake) };
        }
        let history = codec::decode::<History>(greeting).ok().filter(History::is_sound).ok_or(Declined::Malformed)?;
        let process =
            Process { node: node.clone(), history, connection: connection.clone(), connected_at: Instant::now() };
        let checked = self.check(&process).await;
        if let Err(declined @ (Declined::Outdated(_) | Declined::Copy { .. } | Declined::Split)) = &checked {
            self.warn(node, format!("ignoring node {node} at {}: {declined}", connection.remote()));
        }
        let has_begun_anew = checked? == HistoryCheck::Replaced;
        let mut state = lock(&self.state);
        let number = state.next_number;
        state.next_number += 1;
        state.processes.insert(number, process);
        Ok(Some(Admission { state: Arc::clone(&self.state), number, has_begun_anew }))
    }

    /// Compares a process's history with those seen before. Returns the result if the process is accepted.
    async fn check(&self, process: &Process) -> Result<HistoryCheck, Declined> {
        let Process { node, history, connection, .. } = process;
        match self.rollback_detector.judge(node, history) {
            HistoryCheck::Known => Ok(HistoryCheck::Known),
            found @ (HistoryCheck::New | HistoryCheck::Replaced | HistoryCheck::Later) => {
                if let Some(copy) = self.find_live_original(process).await {
                    self.persist(process, RollbackDetector::refuse).await?;
                    return Err(copy);
                }
                self.persist(process, RollbackDetector::remember).await?;
                lock(&self.state).warnings.remove(node);
                if found == HistoryCheck::Replaced {
                    let text =
                        format!("node {node} has started with an empty store: its former peers have lost their data");
                    tracing::warn!(remote = %connection.remote(), "{text}");
                    self.warn(node, text);
                }
                Ok(found)
            }
            HistoryCheck::Superseded if self.has_reconnected(process) => Err(Declined::Gone),
            HistoryCheck::Superseded if !connection.answers(PROBE_TIMEOUT).await => Err(Declined::Gone),
            HistoryCheck::Superseded => {
                // Two processes have used the store since this opening, so neither is accepted.
                self.persist(process, RollbackDetector::refuse).await?;
                self.disconnect(node, history.store());
                Err(Declined::Split)
            }
            HistoryCheck::Outdated(seen) => match self.find_live_original(process).await {
                Some(copy) => Err(copy),
                None => Err(Declined::Outdated(seen)),
            },
            HistoryCheck::Refused => match self.find_live_original(process).await {
                Some(copy) => Err(copy),
                None => Err(Declined::Split),
            },
        }
    }

    /// Returns [`Declined::Copy`] if another live process represents the same store. Closes the connections of dead
    /// ones.
    async fn find_live_original(&self, process: &Process) -> Option<Declined> {
        for other in self.processes(&process.node, process.history.store()) {
            if other.history == process.history || other.has_socket_of(process) {
                continue;
            }
            if other.connection.answers(PROBE_TIMEOUT).await {
                let connected = other.connected_at.elapsed();
                return Some(Declined::Copy { original: other.connection.remote(), connected });
            }
            other.connection.close(CloseCode::DONE, "another process has taken its place");
        }
        None
    }

    /// Whether a connection's process has since opened another one, with a later history.
    fn has_reconnected(&self, process: &Process) -> bool {
        self.processes(&process.node, process.history.store()).iter().any(|other| other.has_socket_of(process))
    }

    fn disconnect(&self, node: &NodeAddr, store: StoreId) {
        for process in self.processes(node, store) {
            process.connection.close(CloseCode::OUTDATED, &Declined::Split.to_string());
        }
    }

    fn processes(&self, node: &NodeAddr, store: StoreId) -> Vec<Process> {
        let state = lock(&self.state);
        let uses_store = |process: &&Process| process.node == *node && process.history.store() == store;
        state.processes.values().filter(uses_store).cloned().collect()
    }

    /// Durably records a process's history as accepted or refused.
    async fn persist(
        &self,
        process: &Process,
        change: fn(&RollbackDetector, &NodeAddr, &History) -> Result<(), StoreError>,
    ) -> Result<(), Declined> {
        let (rollback_detector, node, history) =
            (self.rollback_detector.clone(), process.node.clone(), process.history.clone());
        let changed = task::spawn_blocking(move || change(&rollback_detector, &node, &history)).await;
        Ok(changed.map_err(|_| Declined::Stopping)??)
    }

    /// Sets the warning about a node for `zraft status`, replacing any earlier one.
    pub(crate) fn warn(&self, node: &NodeAddr, text: String) {
        let mut state = lock(&self.state);
        if state.warnings.len() < MAX_WARNINGS || state.warnings.contains_key(node) {
            state.warnings.insert(node.clone(), Warning { text, at: Instant::now() });
        }
    }

    /// The warnings for `zraft status`.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let state = lock(&self.state);
        let text = |warning: &Warning| format!("{} ({} s ago)", warning.text, warning.at.elapsed().as_secs());
        state.warnings.values().map(text).collect()
    }
}

/// Random numbers for an opening of the store.
pub(crate) fn seeds() -> Result<Seeds, getrandom::Error> {
    let random_u128 = || Ok::<_, getrandom::Error>(u128::from(getrandom::u64()?) << 64 | u128::from(getrandom::u64()?));
    Ok(Seeds { store: random_u128()?, secret: random_u128()?, opening: getrandom::u64()? })
}

fn lock(state: &Mutex<HistoriesState>) -> MutexGuard<'_, HistoriesState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::issue::CertificateAuthority;
    use crate::transport::{Credentials, Endpoint, Limits, PeerLink, bind};

    fn histories(node: &NodeAddr, log_dir: &std::path::Path) -> StoreHistories {
        StoreHistories::new(node.clone(), RollbackDetector::open(log_dir, false, seeds().unwrap()).unwrap())
    }

    /// A node's endpoint, with a certificate of this CA.
    fn endpoint(ca: &CertificateAuthority) -> (NodeAddr, Endpoint) {
        let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let node: NodeAddr = socket.local_addr().unwrap().to_string().parse().unwrap();
        let (trusted, own) = (ca.pem(), ca.issue_node(&node, &[], 1).unwrap());
        let credentials =
            Credentials::from_pem(trusted.cert_pem.as_bytes(), own.cert_pem.as_bytes(), own.key_pem.as_bytes());
        (node, Endpoint::server_on(socket, credentials.unwrap(), Limits::default()).unwrap())
    }

    /// Dials an endpoint with a greeting, and returns both ends.
    async fn connect(from: &Endpoint, to: (&NodeAddr, &Endpoint), greeting: Vec<u8>) -> (PeerLink, PeerReceiver) {
        let link = PeerLink::with_greeting(from.clone(), to.0.clone(), greeting.into(), Box::new(|| {}));
        assert!(link.send(true, vec![1].into()));
        (link, PeerReceiver::accept(to.1.accept().await.unwrap().connection).await.unwrap())
    }

    #[tokio::test]
    async fn a_node_admits_itself_but_no_other_process_with_its_address() {
        let (node, endpoint) = endpoint(&CertificateAuthority::create("test CA", 1).unwrap());
        let [dir, other_dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (own, other) = (histories(&node, dir.path()), histories(&node, other_dir.path()));
        for (greeting, is_own) in [(own.greeting(), true), (other.greeting(), false), (own.greeting(), true)] {
            let (_link, receiver) = connect(&endpoint, (&node, &endpoint), greeting).await;
            match own.admit(&receiver).await {
                Ok(None) => assert!(is_own),
                Err(Declined::Namesake) => assert!(!is_own),
                other => panic!("{:?}", other.map(|_| ())),
            }
        }
    }

    #[tokio::test]
    async fn a_node_may_reconnect_with_a_later_history_before_its_old_connection_has_ended() {
        let ca = CertificateAuthority::create("test CA", 1).unwrap();
        let ((node, endpoint), (other_node, other_endpoint)) = (endpoint(&ca), endpoint(&ca));
        let [dir, other_dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (own, other) = (histories(&node, dir.path()), histories(&other_node, other_dir.path()));
        let (first, mut alive) = (other.greeting(), Vec::new());
        for _ in 0..2 {
            let (link, receiver) = connect(&other_endpoint, (&node, &endpoint), other.greeting()).await;
            let admitted = own.admit(&receiver).await;
            alive.push((link, receiver, admitted.unwrap_or_else(|declined| panic!("{declined}"))));
            other.rollback_detector.add_opening(7, Incarnation(1)).unwrap();
        }
        // The first history arrives again, late.
        let (_link, receiver) = connect(&other_endpoint, (&node, &endpoint), first).await;
        assert!(matches!(own.admit(&receiver).await, Err(Declined::Gone)));
        let (_link, receiver) = connect(&other_endpoint, (&node, &endpoint), other.greeting()).await;
        assert!(own.admit(&receiver).await.is_ok(), "nothing was refused");
    }
}
