//! Arguments of the commands that work on a fleet, or on a cluster that is given by its name.

use clap::Args;

use crate::cli::common::connect::{Peers, is_name, nodes_of_environment};
use crate::cli::common::output::Failure;
use crate::client::Client;
use crate::client::fleet::{FleetAdmin, Nodes, Zones};

/// The nodes through which a command reaches a fleet.
#[derive(Clone, Debug, Args)]
pub(in crate::cli) struct Via {
    /// One or more nodes of the fleet, separated by commas: host:port.
    #[arg(id = "fleet_nodes", long = "nodes", env = Nodes::VARIABLE, value_name = "NODES")]
    nodes: Option<Nodes>,
}

impl Via {
    pub(in crate::cli) fn nodes(&self) -> Result<&Nodes, Failure> {
        let missing = || Failure::usage("name any node of the fleet with --nodes or ZRAFT_NODES: host:port");
        self.nodes.as_ref().ok_or_else(missing)
    }

    pub(in crate::cli) fn fleet(&self, client: &Client) -> Result<FleetAdmin, Failure> {
        Ok(client.fleet(self.nodes()?.clone()))
    }
}

#[derive(Clone, Copy, Debug, Args)]
pub(in crate::cli) struct ZoneFlag {
    /// Allow one zone to get the majority of a cluster's peers. The cluster then stops if that zone is lost.
    #[arg(long)]
    pub(in crate::cli) ignore_zones: bool,
}

impl ZoneFlag {
    pub(in crate::cli) fn zones(self) -> Zones {
        if self.ignore_zones { Zones::Ignore } else { Zones::Spread }
    }
}

/// A cluster, for a command that needs its real members, and no node that merely leads to them.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Members {
    pub(in crate::cli) given: Peers,
    pub(in crate::cli) is_name: bool,
}

impl Members {
    pub(in crate::cli) async fn find(&self, client: &Client) -> Result<Peers, Failure> {
        let Some(nodes) = nodes_of_environment().ok().filter(|_| self.is_name) else { return Ok(self.given.clone()) };
        Ok(Peers(client.fleet(nodes).resolve(self.given.0[0].name()).await?))
    }
}

impl std::str::FromStr for Members {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self { given: text.parse()?, is_name: is_name(text) })
    }
}
