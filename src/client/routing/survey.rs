//! Asks many nodes where clusters are, following the members that they name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::client::{CallError, Client};
use crate::protocol::location::{Location, Presence, Survey, SurveyAnswer};
use crate::types::{ClusterId, NodeAddr};

/// Maximum number of nodes that one survey asks.
const MAX_NODES: usize = 1024;

/// Which of the nodes that an answer names are asked too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Those with members of the selected clusters.
    Members,
    AllNodes,
}

/// The answers to a survey.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) clusters: BTreeMap<ClusterId, Vec<Location>>,
    /// The advertised addresses of the nodes that have answered.
    pub(crate) answered: BTreeSet<NodeAddr>,
    pub(crate) failed: BTreeMap<NodeAddr, CallError>,
    /// The nodes that have a member of any running cluster.
    pub(crate) member_nodes: BTreeSet<NodeAddr>,
    /// The nodes that any of the answering ones is connected to.
    pub(crate) known_nodes: BTreeSet<NodeAddr>,
}

impl Client {
    /// Asks `nodes`, and then those that they name. A node passes its `own` answer, since it might be unable to dial its
    /// advertised address. `timeout` applies to each node.
    pub(crate) async fn survey(
        &self,
        survey: Survey,
        own: Option<SurveyAnswer>,
        mut nodes: BTreeSet<NodeAddr>,
        reach: Reach,
        timeout: Duration,
    ) -> Findings {
        let mut findings = Findings::default();
        if let Some(own) = own {
            nodes.extend(findings.add(own, reach));
        }

        let survey = Arc::new(survey);
        let mut asked = findings.answered.clone();
        let mut calls = JoinSet::new();
        loop {
            for node in std::mem::take(&mut nodes) {
                if asked.len() < MAX_NODES && !findings.answered.contains(&node) && asked.insert(node.clone()) {
                    calls.spawn(ask(self.clone(), node, Arc::clone(&survey), timeout));
                }
            }
            match calls.join_next().await {
                Some(Ok((_, Ok(answer)))) => nodes = findings.add(answer, reach),
                Some(Ok((node, Err(error)))) => drop(findings.failed.insert(node, error)),
                // A call is only cancelled when the runtime shuts down.
                Some(Err(_)) | None => return findings,
            }
        }
    }
}

async fn ask(
    client: Client,
    node: NodeAddr,
    survey: Arc<Survey>,
    timeout: Duration,
) -> (NodeAddr, Result<SurveyAnswer, CallError>) {
    let answer = tokio::time::timeout(timeout, client.survey_node(&node, &survey)).await;
    let answer = answer.unwrap_or_else(|_| Err(CallError::Timeout { node: node.clone(), after: timeout }));
    (node, answer)
}

impl Findings {
    /// All views of a cluster.
    pub(crate) fn of(&self, cluster: ClusterId) -> impl Iterator<Item = &Location> {
        self.clusters.get(&cluster).into_iter().flatten()
    }

    /// The most recent view of a cluster. A running cluster outranks a deletion, which might have missed its majority.
    pub(crate) fn latest(&self, cluster: ClusterId) -> Option<&Location> {
        let views = self.of(cluster).filter(|view| view.presence != Presence::Missing);
        views.max_by_key(|view| {
            (view.is_current(), view.index, view.presence == Presence::Deleted, view.incarnation().is_some(), view.term)
        })
    }

    /// The record of a cluster's deletion, unless the cluster runs, or has had other members since.
    pub(crate) fn deletion(&self, cluster: ClusterId) -> Option<&Location> {
        let latest = self.latest(cluster).filter(|view| !view.is_current())?;
        self.of(cluster).find(|view| view.presence == Presence::Deleted && view.is_as_recent_as(latest))
    }

    /// Whether most of a cluster's latest members exist.
    pub(crate) fn has_majority(&self, cluster: ClusterId) -> bool {
        self.latest(cluster).is_some_and(|latest| {
            let existing = self.of(cluster).filter(|view| view.incarnation().is_some() && latest.includes(view));
            existing.count() * 2 > latest.members.len()
        })
    }

    /// The peers that exist, of all clusters.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &Location> {
        self.clusters.values().flatten().filter(|view| view.incarnation().is_some())
    }

    /// Adds an answer, and returns the nodes that it leads to.
    fn add(&mut self, answer: SurveyAnswer, reach: Reach) -> BTreeSet<NodeAddr> {
        let mut nodes = BTreeSet::new();
        if reach == Reach::AllNodes {
            nodes.extend(answer.known_nodes.union(&answer.member_nodes).cloned());
        }
        for location in answer.locations {
            if location.presence != Presence::Deleted {
                nodes.extend(location.nodes().cloned());
            }
            self.clusters.entry(location.cluster).or_default().push(location);
        }
        self.answered.insert(answer.node);
        self.known_nodes.extend(answer.known_nodes);
        self.member_nodes.extend(answer.member_nodes);
        nodes
    }
}

/// Findings for tests, in which a letter stands for a node.
#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use crate::protocol::location::testing::peer;

    pub(crate) fn nodes(letters: &str) -> BTreeSet<NodeAddr> {
        letters.chars().map(|letter| peer(letter).node().clone()).collect()
    }

    pub(crate) fn findings(views: impl IntoIterator<Item = Location>, failed: &str) -> Findings {
        let mut findings = Findings { answered: &nodes("abcdef") - &nodes(failed), ..Findings::default() };
        for view in views {
            findings.clusters.entry(view.cluster).or_default().push(view);
        }
        for node in nodes(failed) {
            findings.failed.insert(node.clone(), CallError::Timeout { node, after: Duration::ZERO });
        }
        findings
    }
}
