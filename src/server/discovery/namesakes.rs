//! Finds the clusters elsewhere that have the name of a peer on this node.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::survey::Findings;
use crate::protocol::location::Location;
use crate::types::{NodeAddr, PeerId};

#[derive(Default)]
pub(super) struct Namesakes {
    /// The names of new peers, until the other nodes were asked for them.
    unchecked: BTreeSet<String>,
    /// For each name of a local peer that another cluster uses too, a peer of that cluster.
    found: BTreeMap<String, PeerId>,
}

impl Namesakes {
    /// Has the next survey ask for the name of a new peer.
    pub(super) fn check(&mut self, name: &str) {
        self.unchecked.insert(name.to_owned());
    }

    pub(super) fn has_unchecked(&self) -> bool {
        !self.unchecked.is_empty()
    }

    /// Returns the names for a survey: each new one once, and a shared one for as long as it is shared.
    pub(super) fn take_names(&mut self) -> BTreeSet<String> {
        let mut names = std::mem::take(&mut self.unchecked);
        names.extend(self.found.keys().cloned());
        names
    }

    /// The nodes that must be asked whether they still have a namesake.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &NodeAddr> {
        self.found.values().map(PeerId::node)
    }

    /// Applies a survey that has `asked` for these names. `is_held` says whether this node still has a name.
    pub(super) fn update(
        &mut self,
        asked: &BTreeSet<String>,
        findings: &Findings,
        is_namesake: impl Fn(&Location) -> bool,
        is_held: impl Fn(&str) -> bool,
    ) {
        let views = findings.peers().filter(|view| is_namesake(view));
        let found: BTreeMap<_, _> = views.map(|view| (view.peer.name().to_owned(), view.peer.clone())).collect();
        for (name, other) in &found {
            if !self.found.contains_key(name) {
                tracing::warn!(name, %other, "another cluster has the name of one on this node");
            }
        }

        // A node that has not answered might still have its peer.
        self.found.retain(|name, other| {
            is_held(name) && (!asked.contains(name) || findings.failed.contains_key(other.node()))
        });
        self.found.extend(found);
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.found.iter().map(|(name, other)| {
            format!(
                "two clusters are named '{name}', the one here and that of {other}: which of them a request reaches \
                 depends on its node; delete one, or give its peers another name"
            )
        })
    }
}
