//! Changes node addresses in the files of a stopped node: its own, and those of other nodes.
//!
//! The same change must be applied on every node whose files mention a changed address. Replica IDs stay the same, so
//! peers cannot be confused with each other, in whatever order the nodes are changed and started.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::location::Location;
use crate::raft::{Configuration, PersistentState};
use crate::server::discovery::hints::Hints;
use crate::server::node::offline::StoppedNode;
use crate::store::StoreError;
use crate::types::{Incarnation, NodeAddr, PeerId};

/// The result of changing addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readdressed {
    /// The node's address after the change.
    pub node: NodeAddr,
    /// The replaced addresses, mapped to the new ones. Empty if the files already had the new addresses.
    pub changed: BTreeMap<NodeAddr, NodeAddr>,
    /// Nodes that the files mention under neither the old nor the new address.
    pub unknown: BTreeSet<NodeAddr>,
}

/// Why an address change was rejected. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum WrongAddresses {
    /// An address is both old and new, so running the command again would change it again.
    #[error(
        "{0} is an old address and a new one: first give its node an address that no node has, and then the new one, \
         each time on all nodes"
    )]
    Both(NodeAddr),
    /// Two nodes would have the same address.
    #[error("{0} would be the address of two nodes: give each node one of its own")]
    Shared(NodeAddr),
    /// The files mention none of the addresses. The directory is probably wrong, or the addresses are misspelled.
    #[error("the files name none of these addresses; they name {}", format_nodes(.0))]
    Unknown(BTreeSet<NodeAddr>),
    /// The files could not be changed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

fn format_nodes(nodes: &BTreeSet<NodeAddr>) -> String {
    nodes.iter().map(NodeAddr::as_str).collect::<Vec<_>>().join(", ")
}

impl StoppedNode {
    /// Replaces addresses according to a map from old to new. Does nothing if the files already have the new ones.
    ///
    /// # Errors
    /// [`WrongAddresses`]. The files then keep the old addresses.
    pub fn readdress(self, addresses: &BTreeMap<NodeAddr, NodeAddr>) -> Result<Readdressed, WrongAddresses> {
        let members = self.members();
        let mut nodes: BTreeSet<_> = members.iter().map(|(_, node)| node).chain([self.node()]).cloned().collect();
        // A node replaces unreadable hints when it starts.
        let hints: Option<Hints> = self.hints.recover().ok().flatten();
        let hinted = hints.iter().flat_map(|hints| hints.departures.all()).flat_map(Location::nodes);
        nodes.extend(hinted.filter(|node| addresses.contains_key(node)).cloned());

        let Readdressed { node, changed, unknown } = plan(self.node(), &nodes, addresses)?;
        if let Some(mut hints) = hints {
            hints.departures.readdress(addresses);
            self.hints.write(&hints)?;
        }
        if self.hints.of_fleet().path().exists() {
            // The node finds its fleet again through its seeds.
            self.hints.of_fleet().write(&crate::server::fleet::Saved::default())?;
        }
        if !changed.is_empty() {
            let moved = members.into_iter().filter_map(|(member, node)| Some((member, changed.get(&node)?.clone())));
            let moved = moved.collect();
            self.store.readdress(&changed, moved)?;
        }
        Ok(Readdressed { node, changed, unknown })
    }

    /// Returns all peers that the files mention, with their nodes.
    fn members(&self) -> Vec<(Incarnation, NodeAddr)> {
        let on_node = |(incarnation, peer): (&Incarnation, &PeerId)| (*incarnation, peer.node().clone());
        let mut members = BTreeMap::new();
        for (stored, record) in &self.peers {
            let PersistentState { snapshot, configurations, .. } = &stored.restored;
            let in_snapshot = snapshot.iter().map(|meta| &meta.configuration);
            let in_log = configurations.iter().map(|(_, configuration)| configuration);
            for Configuration { voters, outgoing, learners, .. } in in_snapshot.chain(in_log) {
                members.extend(voters.iter().chain(outgoing).chain(learners).map(on_node));
            }
            members.extend(record.introduction.iter().flat_map(|introduction| &introduction.peers).map(on_node));
            members.insert(stored.incarnation, record.peer.node().clone());
        }
        members.into_iter().collect()
    }
}

/// Decides what to change in a node's files, given the addresses that they mention.
fn plan(
    node: &NodeAddr,
    named: &BTreeSet<NodeAddr>,
    addresses: &BTreeMap<NodeAddr, NodeAddr>,
) -> Result<Readdressed, WrongAddresses> {
    let mut new = BTreeSet::new();
    for address in addresses.values() {
        if addresses.contains_key(address) {
            return Err(WrongAddresses::Both(address.clone()));
        }
        if !new.insert(address) {
            return Err(WrongAddresses::Shared(address.clone()));
        }
    }
    let (changed, others): (BTreeMap<_, _>, BTreeMap<_, _>) =
        addresses.clone().into_iter().partition(|(old, _)| named.contains(old));
    if let Some(taken) = changed.values().find(|new| named.contains(*new)) {
        return Err(WrongAddresses::Shared(taken.clone()));
    }
    let unknown: BTreeSet<_> = others.into_iter().filter(|(_, new)| !named.contains(new)).map(|(old, _)| old).collect();
    if changed.is_empty() && unknown.len() == addresses.len() {
        return Err(WrongAddresses::Unknown(named.clone()));
    }
    Ok(Readdressed { node: changed.get(node).unwrap_or(node).clone(), changed, unknown })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(number: u64) -> NodeAddr {
        format!("h{number}:1").parse().unwrap()
    }

    fn changed(named: &[u64], addresses: &[(u64, u64)]) -> Result<Readdressed, WrongAddresses> {
        let addresses = addresses.iter().map(|(old, new)| (addr(*old), addr(*new))).collect();
        plan(&addr(named[0]), &named.iter().map(|number| addr(*number)).collect(), &addresses)
    }

    #[test]
    fn one_list_fits_all_nodes_and_may_be_used_twice() {
        let list = [(1, 11), (2, 12), (3, 13)];
        let first = changed(&[1, 2], &list).unwrap();
        assert_eq!((first.node, first.changed.len(), first.unknown), (addr(11), 2, [addr(3)].into()));
        let again = changed(&[11, 12], &list).unwrap();
        assert_eq!((again.node, again.changed.len()), (addr(11), 0));
        let rest = changed(&[11, 2], &list).unwrap();
        assert_eq!(rest.changed, [(addr(2), addr(12))].into(), "a part was changed before");
    }

    #[test]
    fn addresses_that_would_confuse_nodes_are_refused() {
        assert!(matches!(changed(&[1, 2], &[(1, 2), (2, 1)]), Err(WrongAddresses::Both(_))));
        assert!(matches!(changed(&[1, 2], &[(1, 3), (2, 3)]), Err(WrongAddresses::Shared(_))));
        assert!(matches!(changed(&[1, 2], &[(1, 2)]), Err(WrongAddresses::Shared(_))));
        assert!(matches!(changed(&[1, 2], &[(8, 9)]), Err(WrongAddresses::Unknown(_))));
    }
}
