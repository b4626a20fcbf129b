//! Carries out the steps of a plan, with ordinary changes of members. Each can be repeated after an interruption.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::client::admin::fleet::{FleetAdmin, FleetError, Move};
use crate::client::routing::retry::CallKind;
use crate::client::{ClusterAdmin, MembershipError};
use crate::protocol::extension::ExtensionRequest;
use crate::protocol::fleet::FleetRequest;
use crate::protocol::{ChangeRefusal, MAX_REQUEST_TIMEOUT_MS, Membership};
use crate::transport::Backoff;
use crate::types::PeerId;

/// How often a cluster is asked whose change has to wait.
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// How long a cluster may take to answer, or to get another leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the node of a new peer must be unreachable before its change is withdrawn.
const MAX_SILENCE: Duration = Duration::from_secs(10);

/// How often a leader is asked to step down before it is removed regardless.
const MAX_STEP_DOWNS: usize = 3;

impl FleetAdmin {
    /// Moves a peer, and waits until the new one votes. Does nothing if it has moved already. Needs an admin certificate.
    ///
    /// # Errors
    /// [`FleetError`]. A change that has begun continues after the timeout.
    pub async fn move_peer(&self, step: &Move, timeout: Duration) -> Result<(), FleetError> {
        let deadline = Instant::now() + timeout;
        let admin = self.client.admin(step.members.clone());
        if admin.locate().await.map_err(MembershipError::of_search)?.1.cluster != step.cluster {
            return Err(FleetError::Outdated);
        }

        let old: BTreeSet<_> = step.members.iter().cloned().collect();
        let new: BTreeSet<_> =
            old.iter().map(|peer| if *peer == step.from { &step.to } else { peer }).cloned().collect();
        let mut step_downs = 0;
        loop {
            let Membership { peers, leader, .. } = self.stable_members(&admin, deadline).await?;
            match peers.iter().cloned().collect::<BTreeSet<_>>() {
                current if current == new => return Ok(()),
                current if current != old => return Err(FleetError::Outdated),
                _ => {}
            }

            // A leader that removes itself leaves the outcome of its last writes unknown.
            if leader == step.from && peers.len() > 1 && step_downs < MAX_STEP_DOWNS {
                step_downs += 1;
                // The next round shows who leads.
                let _ = admin.ask_leader(step_down, LEADER_TIMEOUT, true).await;
                continue;
            }

            let left = deadline.saturating_duration_since(Instant::now());
            let limit = left.clamp(RETRY_PAUSE, Duration::from_millis(MAX_REQUEST_TIMEOUT_MS));
            match admin.set_new_conf(&Vec::from_iter(new.clone()), &peers, limit).await {
                Err(error) if !error.next_step(CallKind::Move).is_final() && !left.is_zero() => {
                    sleep(Backoff::constant(RETRY_PAUSE).next_pause()).await
                }
                result => return Ok(result?),
            }
        }
    }

    /// Waits until a change of members has ended. Withdraws it if the nodes of its new peers are down.
    ///
    /// # Errors
    /// [`FleetError`].
    pub async fn finish_change(&self, members: &[PeerId], timeout: Duration) -> Result<(), FleetError> {
        self.stable_members(&self.client.admin(members.to_vec()), Instant::now() + timeout).await.map(drop)
    }

    async fn stable_members(&self, admin: &ClusterAdmin, deadline: Instant) -> Result<Membership, FleetError> {
        let mut progressed_at = Instant::now();
        loop {
            let membership = admin.get_conf(LEADER_TIMEOUT).await?;
            if membership.is_stable() {
                return Ok(membership);
            }
            if Instant::now() >= deadline {
                return Err(MembershipError::NotChanged(ChangeRefusal::Unfinished).into());
            }
            if !self.is_stuck(&membership).await {
                progressed_at = Instant::now();
            } else if progressed_at.elapsed() >= MAX_SILENCE {
                // If this fails, the next round tries again.
                let _ = admin.set_new_conf(&membership.peers, &membership.peers, LEADER_TIMEOUT).await;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether a change waits for a peer whose node is down. It can be withdrawn as long as its new peers do not vote.
    async fn is_stuck(&self, Membership { peers, joining, .. }: &Membership) -> bool {
        if joining.iter().any(|peer| peers.contains(peer)) {
            return false;
        }
        for peer in joining {
            if self.client.locate(peer).await.is_err() {
                return true;
            }
        }
        false
    }
}

fn step_down(leader: &PeerId, timeout_ms: u64) -> ExtensionRequest {
    ExtensionRequest::Fleet(FleetRequest::StepDown { peer: leader.name().to_owned(), timeout_ms })
}
