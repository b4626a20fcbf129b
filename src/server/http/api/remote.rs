//! The clusters of the fleet that callers use through this node, although it has no peer of theirs.
//!
//! For each of them a request waits at a member, which answers when the cluster's admission changes. So callers get the
//! same rights and claims here as at a member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::future::select_ok;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::protocol::fleet::{FleetReply, FleetRequest, Lookup};
use crate::server::fleet::Fleet;
use crate::server::http::admissions::Admission;
use crate::server::http::api::error::ApiError;
use crate::server::http::problem_type::ProblemType;
use crate::types::{ClusterId, NodeAddr};
use crate::util::task;

/// Maximum number of clusters that are followed. Each takes a task, and a stream to a member.
const MAX_FOLLOWED: usize = 16_384;

/// A cluster is no longer followed if no request has come for this long, and no stream is open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a member may take to answer at once, and after it has waited for a change.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const WAIT_TIMEOUT: Duration = Duration::from_secs(35);

/// The pause after no member has answered.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct RemoteClusters(Arc<Mutex<BTreeMap<String, Arc<Followed>>>>);

struct Followed {
    cluster: ClusterId,
    admission: watch::Sender<Arc<Admission>>,
    is_used: AtomicBool,
}

/// A cluster on other nodes.
pub(super) struct Remote {
    pub(super) nodes: BTreeSet<NodeAddr>,
    pub(super) admission: watch::Receiver<Arc<Admission>>,
}

impl RemoteClusters {
    /// Returns `None` if it is known that there is no such cluster.
    pub(super) async fn find(&self, fleet: &Fleet, name: &str) -> Result<Option<Remote>, ApiError> {
        let hint = fleet.find(name).await;
        let was_found = matches!(hint, Lookup::Found { .. });
        match self.reach(fleet, name, hint).await {
            // The hint might be that of a cluster which has moved, or was deleted.
            Err(_) if was_found => self.reach(fleet, name, fleet.find_afresh(name).await).await,
            result => result,
        }
    }

    async fn reach(&self, fleet: &Fleet, name: &str, lookup: Lookup) -> Result<Option<Remote>, ApiError> {
        let unavailable = |detail| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, detail);
        let (cluster, nodes, answering) = match lookup {
            Lookup::Found { cluster, nodes, answering } => (cluster, nodes, answering),
            Lookup::Absent => return Ok(None),
            Lookup::Unknown(detail) => return Err(unavailable(detail)),
            Lookup::Ambiguous(detail) => {
                return Err(ApiError::new(StatusCode::CONFLICT, detail).with_type(ProblemType::AmbiguousCluster));
            }
        };
        if let Some(followed) = self.all().get(name).filter(|followed| followed.cluster == cluster) {
            followed.is_used.store(true, Ordering::Relaxed);
            return Ok(Some(Remote { nodes, admission: followed.admission.subscribe() }));
        }

        let (member, admission) = ask_any(fleet, name, cluster, &answering)
            .await
            .ok_or_else(|| unavailable(format!("no peer of the cluster '{name}' answers")))?;
        let mut all = self.all();
        if all.len() >= MAX_FOLLOWED {
            return Err(unavailable("this node passes on requests for too many clusters: try another".to_owned()));
        }
        // Another request might have been faster.
        if all.get(name).is_none_or(|followed| followed.cluster != cluster) {
            let admission = watch::Sender::new(Arc::new(admission));
            let followed = Arc::new(Followed { cluster, admission, is_used: AtomicBool::new(true) });
            all.insert(name.to_owned(), Arc::clone(&followed));
            task::spawn(self.clone().follow(fleet.clone(), name.to_owned(), followed, member));
        }
        Ok(Some(Remote { nodes, admission: all[name].admission.subscribe() }))
    }

    /// Keeps an admission up to date, until its cluster is unused or gone.
    async fn follow(self, fleet: Fleet, name: String, followed: Arc<Followed>, mut member: NodeAddr) {
        let (cluster, mut used_at) = (followed.cluster, Instant::now());
        while used_at.elapsed() < IDLE_TIMEOUT {
            let known = followed.admission.borrow().for_other_nodes(cluster);
            let request = FleetRequest::Admission { peer: name.clone(), cluster, known };
            let mut answer = read_admission(cluster, fleet.client().watch_fleet(&member, request, WAIT_TIMEOUT).await);

            if answer.is_none() {
                match fleet.find_afresh(&name).await {
                    Lookup::Found { cluster: found, answering, .. } if found == cluster => {
                        if let Some((other, admission)) = ask_any(&fleet, &name, cluster, &answering).await {
                            (member, answer) = (other, Some(admission));
                        }
                    }
                    Lookup::Found { .. } | Lookup::Absent | Lookup::Ambiguous(_) => break,
                    Lookup::Unknown(_) => {}
                }
            }
            match answer {
                Some(now) if now.for_other_nodes(cluster) != known => {
                    drop(followed.admission.send_replace(Arc::new(now)))
                }
                _ => sleep(RETRY_PAUSE).await,
            }
            if followed.is_used.swap(false, Ordering::Relaxed) || followed.admission.receiver_count() > 0 {
                used_at = Instant::now();
            }
        }
        self.all().retain(|_, other| !Arc::ptr_eq(other, &followed));
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Followed>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Asks all these members, and returns the first that knows.
async fn ask_any(
    fleet: &Fleet,
    name: &str,
    cluster: ClusterId,
    members: &BTreeSet<NodeAddr>,
) -> Option<(NodeAddr, Admission)> {
    let ask = |member: NodeAddr| async move {
        let request = FleetRequest::Admission { peer: name.to_owned(), cluster, known: None };
        let reply = fleet.client().ask_fleet(&member, request, ANSWER_TIMEOUT).await;
        read_admission(cluster, reply.ok().flatten()).map(|admission| (member, admission)).ok_or(())
    };
    if members.is_empty() {
        return None;
    }
    let (answer, _) = select_ok(members.iter().cloned().map(ask).map(Box::pin)).await.ok()?;
    Some(answer)
}

fn read_admission(cluster: ClusterId, reply: Option<FleetReply>) -> Option<Admission> {
    let Some(FleetReply::Admission(Some((remote, rules)))) = reply else { return None };
    Some(Admission {
        cluster,
        component: Some(remote.component),
        admits_anonymous: Some(remote.admits_anonymous),
        level: remote.level,
        rules: rules.into(),
    })
}
