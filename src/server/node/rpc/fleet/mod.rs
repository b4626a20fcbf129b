//! Serves the requests of [`protocol::fleet`](crate::protocol::fleet).

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::extension::{ExtensionReply, WireReply};
use crate::protocol::fleet::{FleetReply, FleetRequest, Lookup, RemoteAdmission};
use crate::protocol::location::{Location, Presence};
use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::server::fleet::Fleet;
use crate::server::node::messages::event::{ClientEvent, CoordinatorEvent};
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::limits::invalid;
use crate::transport::{FrameError, FrameReader, Role};
use crate::types::{ClusterId, Index, PeerId, Term};

/// How long a request for an admission is held while nothing changes.
const ADMISSION_WAIT: Duration = Duration::from_secs(30);

/// How long a transfer waits for its new leader to be pinned.
const PIN_TIMEOUT: Duration = Duration::from_secs(2);

impl Listener {
    pub(super) fn require_fleet(&self) -> Result<&Fleet, RequestError> {
        self.coordinator.fleet.as_ref().ok_or_else(|| invalid("this node has no seed_nodes".to_owned()))
    }

    /// Executes a request that its policy has admitted.
    pub(super) async fn answer_fleet(
        &self,
        identity: &Role,
        request: FleetRequest,
        reader: &mut FrameReader,
    ) -> Result<WireReply, RequestError> {
        let fleet = self.require_fleet()?;
        let skipping = || Self { coordinator: self.coordinator.skipping_silent(), ..self.clone() };
        let public =
            |result: Result<_, FrameError>| result.unwrap_or(Err(RequestError::Unknown)).map(WireReply::Public);

        let reply = match request {
            FleetRequest::Nodes => FleetReply::Nodes(fleet.nodes().await),
            FleetRequest::Find { name } => FleetReply::Found(fleet.find_afresh(&name).await),
            FleetRequest::Poll(poll) => FleetReply::Poll(fleet.answer_poll(poll)),
            FleetRequest::ExtendedPoll { poll, resources_digest } => match fleet.answer_poll(poll) {
                Some(answer) => FleetReply::ExtendedPoll(answer, Box::new(fleet.poll_extension(resources_digest))),
                None => FleetReply::Poll(None),
            },
            FleetRequest::Admission { peer, cluster, known } => self.watch_admission(&peer, cluster, known).await?,
            FleetRequest::PinLeader { peer } => {
                self.events.ask(|reply| CoordinatorEvent::PinLeader { peer, reply }).await?;
                FleetReply::Done
            }
            FleetRequest::Mark { node, state } => {
                if !fleet.mark(&node, state).await {
                    return Err(invalid(format!("{node} is no node of this fleet")));
                }
                tracing::info!(%node, %state, by = %identity, "the state of a node was changed");
                FleetReply::Done
            }
            FleetRequest::StepDown { peer, timeout_ms } => {
                let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS);
                let leader = self
                    .events
                    .ask(|reply| CoordinatorEvent::TransferLeadership { peer, to: None, timeout_ms, reply })
                    .await??;
                return Ok(WireReply::Public(Reply::Transferred { leader }));
            }
            FleetRequest::CreateSkippingSilent(create) => {
                return public(skipping().create(create, reader).await);
            }
            FleetRequest::RestoreSkippingSilent { peers, changes } => {
                return public(skipping().restore(peers, changes, reader).await);
            }
            // The stream has been relayed already, or its relay has named no client.
            FleetRequest::OfferRelay { .. } | FleetRequest::Relay { .. } | FleetRequest::Relayed { .. } => {
                return Err(RequestError::PermissionDenied { identity: identity.to_string() });
            }
        };
        Ok(WireReply::Extension(ExtensionReply::Fleet(reply)))
    }

    /// Completes this node's own location for a name with what its fleet knows.
    pub(super) async fn locate_in_fleet(
        &self,
        name: &str,
        own: Option<Location>,
    ) -> Result<Option<Location>, RequestError> {
        // The clients of a renamed cluster follow it, and not the next holder of its name.
        let is_renamed = |own: &Location| !own.members.is_empty() && own.members.iter().all(|it| it.name() != name);
        let is_gone =
            |own: &Location| own.presence == Presence::Deleted || own.presence == Presence::Left && !is_renamed(own);
        let (Some(fleet), Ok(peer), true) = (
            &self.coordinator.fleet,
            PeerId::new(name, self.coordinator.node.clone()),
            own.as_ref().is_none_or(is_gone),
        ) else {
            return Ok(own);
        };

        match fleet.find(name).await {
            Lookup::Found { cluster, nodes, .. } if own.as_ref().is_none_or(|own| own.cluster != cluster) => {
                let members = nodes.into_iter().map(|node| peer.on(node)).collect();
                let (presence, index, term) = (Presence::Left, Index::ZERO, Term::ZERO);
                Ok(Some(Location { peer, cluster, presence, members, incarnations: None, index, term, leader: None }))
            }
            // `None` would say that there is no such cluster.
            Lookup::Ambiguous(_) | Lookup::Unknown(_) if own.is_none() => Err(RequestError::NoLeader),
            _ => Ok(own),
        }
    }

    /// Keeps the fleet from moving a leader that an operator has chosen.
    pub(super) async fn pin_leader(&self, leader: &PeerId) {
        let (Some(fleet), peer) = (&self.coordinator.fleet, leader.name().to_owned()) else { return };
        // The transfer has succeeded, even if this fails.
        if *leader.node() == self.coordinator.node {
            drop(self.events.ask(|reply| CoordinatorEvent::PinLeader { peer, reply }).await);
        } else {
            drop(fleet.client().ask_fleet(leader.node(), FleetRequest::PinLeader { peer }, PIN_TIMEOUT).await);
        }
    }

    /// Returns how a peer's cluster admits callers, as soon as that differs from what is `known`.
    async fn watch_admission(
        &self,
        peer: &str,
        cluster: ClusterId,
        known: Option<RemoteAdmission>,
    ) -> Result<FleetReply, RequestError> {
        let admissions = self.events.ask(|reply| ClientEvent::Admissions { reply }).await?;
        let Some(mut admission) = admissions.of(peer) else { return Ok(FleetReply::Admission(None)) };
        let changing = admission.wait_for(|now| known.is_none() || now.for_other_nodes(cluster) != known);
        let is_removed = tokio::time::timeout(ADMISSION_WAIT, async { changing.await.is_err() }).await == Ok(true);

        let admission = Arc::clone(&admission.borrow());
        let Some(answer) = admission.for_other_nodes(cluster).filter(|_| !is_removed) else {
            return Ok(FleetReply::Admission(None));
        };
        let rules = admission.rules.get_or_try_init(|| self.rules(answer.component)).await?;
        Ok(FleetReply::Admission(Some((answer, rules.clone()))))
    }
}
