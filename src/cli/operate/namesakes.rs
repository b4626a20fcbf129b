//! Warns when a cluster has just been given a name that another one has.

use std::time::Duration;

use crate::cli::common::output::complain;
use crate::client::Client;
use crate::client::survey::Reach;
use crate::protocol::location::Survey;
use crate::types::PeerId;

/// A slower node is skipped. The nodes check the name too, and warn in their status.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks all nodes that can be found from these peers of one cluster.
pub(in crate::cli) async fn warn_of_namesakes(client: &Client, peers: &[PeerId]) {
    let survey = Survey { names: peers.iter().map(|peer| peer.name().to_owned()).collect(), ..Survey::default() };
    let nodes = peers.iter().map(|peer| peer.node().clone()).collect();
    let findings = client.survey(survey, None, nodes, Reach::AllNodes, NODE_TIMEOUT).await;

    let Some(own) = findings.peers().find(|view| peers.contains(&view.peer)) else { return };
    if let Some(other) = findings.peers().find(|view| view.cluster != own.cluster) {
        complain(format_args!(
            "warning: {} belongs to another cluster of the same name: which of them a request reaches depends on its \
             node; delete one, or give its peers another name",
            other.peer
        ));
    }
}
