//! The node, as its HTTP listener sees it.

use std::sync::Arc;

use crate::access::{Rules, SharedClaims};
use crate::client::local::LocalNode;
use crate::protocol::{NodeReport, NodeStatus, ProbeResult, Reply, Request};
use crate::server::fleet::Fleet;
use crate::server::http::admissions::Admissions;
use crate::server::http::node::{Answer, NodeHandle};
use crate::server::node::messages::event::ClientEvent;
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::local::LocalCaller;
use crate::server::telemetry::metrics::NodeMetrics;
use crate::server::telemetry::recent::Recent;
use crate::transport::{Endpoint, Role};
use crate::types::{Digest, NodeAddr};

impl NodeHandle for Listener {
    fn endpoint(&self) -> &Endpoint {
        &self.coordinator.endpoint
    }

    fn fleet(&self) -> Option<&Fleet> {
        self.coordinator.fleet.as_ref()
    }

    fn recent(&self) -> &Recent {
        &self.recent
    }

    fn status(&self) -> Answer<'_, NodeStatus> {
        Box::pin(self.events.ask(|reply| ClientEvent::Status { reply }))
    }

    fn report(&self) -> Answer<'_, NodeReport> {
        Box::pin(self.events.ask(|reply| ClientEvent::Report { reply }))
    }

    fn metrics(&self) -> Answer<'_, NodeMetrics> {
        Box::pin(self.events.ask(|reply| ClientEvent::Metrics { reply }))
    }

    fn may_stop(&self) -> Answer<'_, ProbeResult> {
        Box::pin(Self::may_stop(self))
    }

    fn request<'a>(&'a self, identity: &'a Role, request: Request) -> Answer<'a, Reply> {
        Box::pin(async move {
            request.policy().authorize(identity)?;
            self.answer_without_upload(identity, request).await
        })
    }

    fn admissions(&self) -> Answer<'_, Admissions> {
        Box::pin(self.events.ask(|reply| ClientEvent::Admissions { reply }))
    }

    fn rules(&self, component: Digest) -> Answer<'_, Rules> {
        Box::pin(Self::rules(self, component))
    }

    fn local_caller(
        self: Arc<Self>,
        address: NodeAddr,
        identity: Arc<Role>,
        claims: SharedClaims,
    ) -> Arc<dyn LocalNode> {
        Arc::new(LocalCaller::new(self, address, identity, claims))
    }
}
