//! Prints a plan, and carries it out. Nothing is stored: after an interruption, a new plan has what is left.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde_json::json;
use tokio::sync::watch;

use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::progress;
use crate::cli::common::selection::listed;
use crate::cli::common::units;
use crate::client::fleet::{FleetAdmin, FleetError, FleetNode, Move, NodeState, PlacementError, Plan};
use crate::types::{ClusterId, NodeAddr};

/// Maximum number of moves at a time, and of those to one node. Each might send a whole state.
const MAX_MOVES: usize = 16;
const MAX_MOVES_TO_NODE: usize = 2;

/// How many plans are carried out. A further one is needed if a move fails, or if clusters change meanwhile.
const MAX_PLANS: usize = 4;

/// How often the nodes are listed while peers move. A listing waits for nodes that are down, so moves do not wait for it.
const LISTING_INTERVAL: Duration = Duration::from_millis(500);

/// One run of `drain` or `rebalance`.
pub(super) struct Execution<'a> {
    fleet: &'a FleetAdmin,
    /// The nodes that this run drains. It stops if one of them becomes active again.
    leaving: &'a [NodeAddr],
    timeout: Duration,
    output: Output,
    moved: usize,
    /// The moves that have failed, unless their peers have moved since.
    failed: Vec<Move>,
}

impl<'a> Execution<'a> {
    pub(super) fn new(fleet: &'a FleetAdmin, leaving: &'a [NodeAddr], timeout: Duration, output: Output) -> Self {
        Self { fleet, leaving, timeout, output, moved: 0, failed: Vec::new() }
    }

    /// Carries out plans until one is empty. Any failure after the first change is [unfinished](Failure::unfinished).
    pub(super) async fn converge(
        mut self,
        plan: impl AsyncFn(&FleetAdmin) -> Result<Plan, FleetError>,
    ) -> Result<(), Failure> {
        let fleet = self.fleet;
        let mut current = plan(fleet).await?;
        warn_of_avoided_nodes(&current);
        for _ in 0..MAX_PLANS {
            if !current.changing.is_empty() {
                finish_changes(fleet, &current, self.timeout, self.output).await;
                current = plan(fleet).await.map_err(unfinished)?;
            }
            if current.moves.is_empty() {
                break;
            }

            // A node that has failed a cluster is tried again only if there is no other.
            if !self.failed.is_empty() {
                let other = plan(&fleet.avoiding(self.failed.clone())).await.map_err(unfinished)?;
                if !other.moves.is_empty() && other.blocked.len() <= current.blocked.len() {
                    current = other;
                }
            }
            show(&current, self.output);

            let nodes = watch::Sender::new(fleet.nodes().await.map_err(unfinished)?);
            tokio::select! {
                result = self.make_moves(&current.moves, nodes.subscribe()) => result?,
                never = follow_nodes(fleet, &nodes) => match never {},
            }
            current = plan(fleet).await.map_err(unfinished)?;
        }
        self.conclude(&current)
    }

    /// An empty plan does not prove that the work is done, since plans leave out the nodes that are down or full.
    fn conclude(&self, last: &Plan) -> Result<(), Failure> {
        let moved = self.moved;
        let left = last.moves.len() + last.changing.len();
        if left > 0 {
            return Err(Failure::unfinished(format!("{moved} peers were moved, and {left} are left; run this again")));
        }

        self.output.result(format_args!("{moved} peers were moved"), &json!({ "moved": moved }));
        show_blocked(last, self.output);
        let is_unchanged = moved == 0 && self.failed.is_empty();
        blocked_failure(last, if is_unchanged { Failure::failed } else { Failure::unfinished })?;

        if !last.awaited.is_empty() {
            return Err(Failure::unfinished(format!("the peers are not spread evenly; {}", awaited_advice(last))));
        }
        // The plan of a drain lists every peer that is left, so a move that seemed to fail has completed after all.
        if self.leaving.is_empty() && !self.failed.is_empty() {
            let peers: Vec<_> = self.failed.iter().map(|step| step.from.to_string()).collect();
            let failure = Failure::unfinished(format!("the moves of {} have failed", listed(&peers)));
            return Err(failure.with_advice("see `zraft nodes`, and run this again"));
        }
        Ok(())
    }

    /// A move that fails ends those of its cluster. If the drain is cancelled, only the running moves complete.
    async fn make_moves(&mut self, moves: &[Move], nodes: watch::Receiver<Vec<FleetNode>>) -> Result<(), Failure> {
        let mut waiting: BTreeMap<ClusterId, VecDeque<&Move>> = BTreeMap::new();
        moves.iter().for_each(|step| waiting.entry(step.cluster).or_default().push_back(step));

        let mut running: Vec<&Move> = Vec::new();
        let mut results = FuturesUnordered::new();
        let mut done = 0;
        loop {
            let wanted = check_not_cancelled(self.leaving, &nodes.borrow());
            if wanted.is_err() {
                waiting.clear();
            }
            for steps in waiting.values_mut() {
                if let Some(step) = steps.pop_front_if(|step| has_turn(step, &running)) {
                    running.push(step);
                    let moving = make_move(self.fleet, step, &nodes, self.timeout);
                    results.push(async move { (step, moving.await) });
                }
            }

            let describe =
                async || format!("{done} of {} moved; {} more receive their state", moves.len(), running.len());
            let Some((step, result)) = progress::during(results.next(), describe).await else { return wanted };
            running.retain(|other| *other != step);

            let Move { from, to, cluster, .. } = step;
            if let Err(error) = result {
                waiting.remove(cluster);
                let json = json!({ "peer": from, "to": to, "result": "failed", "error": error.to_string() });
                self.output.result(format_args!("{from} was not moved: {error}"), &json);
                // Otherwise another command has changed the cluster, and the next plan starts from there.
                if !matches!(error, FleetError::Outdated) {
                    self.failed.push(step.clone());
                }
            } else {
                done += 1;
                self.moved += 1;
                self.failed.retain(|failed| failed.from != *from);
                let json = json!({ "peer": from, "to": to, "result": "moved" });
                self.output.result(format_args!("[{done}/{}] {from} has moved to {}", moves.len(), to.node()), &json);
            }
        }
    }
}

pub(super) fn unfinished(error: impl Display) -> Failure {
    Failure::unfinished(error.to_string()).with_advice("run this again to continue")
}

/// Fails if `zraft drain --cancel` has made one of the leaving nodes active.
pub(super) fn check_not_cancelled(leaving: &[NodeAddr], nodes: &[FleetNode]) -> Result<(), Failure> {
    match nodes.iter().find(|node| node.state == NodeState::Active && leaving.contains(&node.node)) {
        Some(FleetNode { node, .. }) => {
            Err(Failure::unfinished(format!("the drain of {node} was cancelled; `zraft rebalance` moves peers back")))
        }
        None => Ok(()),
    }
}

pub(super) fn show(plan: &Plan, output: Output) {
    output.say(format_args!("the plan has {} moves", plan.moves.len()));
    for Move { from, to, lacking, .. } in &plan.moves {
        output.result(format_args!("  {from} -> {to}"), &json!({ "peer": from, "to": to, "result": "planned" }));
        if !lacking.is_empty() {
            complain(format_args!(
                "warning: {to} will lack {}, which it needs to lead: configure its node",
                listed(lacking)
            ));
        }
    }
    show_blocked(plan, output);
}

/// Explains why some nodes get fewer peers than their share.
pub(super) fn warn_of_avoided_nodes(plan: &Plan) {
    for (node, lacking) in &plan.lacking {
        let lacking = listed(&Vec::from_iter(lacking.iter().cloned()));
        complain(format_args!(
            "warning: {node} lacks {lacking}, so it is the last choice for the clusters that use that"
        ));
    }
}

fn show_blocked(plan: &Plan, output: Output) {
    for (peer, reason) in &plan.blocked {
        let json = json!({ "peer": peer, "result": "blocked", "error": reason.to_string() });
        output.result(format_args!("  {peer} cannot move: {reason}"), &json);
    }
}

/// Fails if some peers cannot move.
pub(super) fn blocked_failure(plan: &Plan, failure: fn(String) -> Failure) -> Result<(), Failure> {
    let Some((_, reason)) = plan.blocked.first() else { return Ok(()) };
    let names: Vec<_> = plan.blocked.iter().filter(|(_, it)| it == reason).map(|(peer, _)| peer.to_string()).collect();
    let advice: &str = match reason {
        _ if !plan.awaited.is_empty() => &awaited_advice(plan),
        PlacementError::NoRoom => "see `zraft nodes`, and free some disk space or add a node",
        PlacementError::TooFewZones => "add a node in another zone, or pass --ignore-zones",
        PlacementError::TooFewNodes { .. } => "add a node, or give the cluster fewer peers with `zraft members --set`",
        PlacementError::NoLeader => "start most of its nodes, or recover or delete it",
        PlacementError::Stranded => "start its node; if the cluster was deleted or is lost, use `zraft forget --force`",
    };
    Err(failure(format!("{} cannot move: {reason}", listed(&names))).with_advice(advice))
}

fn awaited_advice(plan: &Plan) -> String {
    let nodes: Vec<_> = plan.awaited.iter().map(NodeAddr::to_string).collect();
    format!("start or drain the nodes that are down ({}), and run this again", listed(&nodes))
}

async fn finish_changes(fleet: &FleetAdmin, plan: &Plan, timeout: Duration, output: Output) {
    output.say(format_args!("waiting for {} clusters whose peers are changing", plan.changing.len()));
    let finish = async |members: &[_]| {
        if let Err(error) = fleet.finish_change(members, timeout).await {
            complain(format_args!("warning: the cluster of {} is still changing: {error}", members[0]));
        }
    };
    futures_util::stream::iter(&plan.changing).for_each_concurrent(MAX_MOVES, |members| finish(members)).await;
}

async fn follow_nodes(fleet: &FleetAdmin, nodes: &watch::Sender<Vec<FleetNode>>) -> Infallible {
    loop {
        tokio::time::sleep(LISTING_INTERVAL).await;
        // The next plan reports a fleet that cannot be reached.
        if let Ok(listed) = fleet.nodes().await {
            nodes.send_replace(listed);
        }
    }
}

fn has_turn(step: &Move, running: &[&Move]) -> bool {
    let to_node = running.iter().filter(|other| other.to.node() == step.to.node()).count();
    running.len() < MAX_MOVES
        && to_node < MAX_MOVES_TO_NODE
        && running.iter().all(|other| other.cluster != step.cluster)
}

async fn make_move(
    fleet: &FleetAdmin,
    step: &Move,
    nodes: &watch::Receiver<Vec<FleetNode>>,
    timeout: Duration,
) -> Result<(), FleetError> {
    check_target(step, &nodes.borrow()).map_err(FleetError::Unavailable)?;
    fleet.move_peer(step, timeout).await
}

/// Checks that the new node can still take the peer. A plan can be hours old.
fn check_target(step: &Move, nodes: &[FleetNode]) -> Result<(), String> {
    let node = step.to.node();
    let target = nodes.iter().find(|known| known.node == *node && known.silence.is_none());
    let Some(FleetNode { state, facts, .. }) = target else { return Err(format!("{node} is down")) };
    if *state != NodeState::Active {
        return Err(format!("{node} is {state}"));
    }
    if facts.room_bytes < step.min_room_bytes {
        let needed = units::size(step.min_room_bytes);
        return Err(format!("it needs {needed}, and {node} has only {} left", units::size(facts.room_bytes)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::fleet::NodeFacts;

    #[test]
    fn a_move_does_not_begin_once_its_target_has_filled_up() {
        let [from, to] = ["t@a:1", "t@b:1"].map(|peer| peer.parse().unwrap());
        let step =
            Move { cluster: ClusterId(1), members: Vec::new(), from, to, min_room_bytes: 100, lacking: Vec::new() };
        let target = |room_bytes| FleetNode {
            node: step.to.node().clone(),
            state: NodeState::Active,
            silence: None,
            facts: NodeFacts { room_bytes, ..NodeFacts::default() },
            names: [].into(),
        };
        assert!(check_target(&step, &[target(100)]).is_ok());
        assert!(check_target(&step, &[target(99)]).unwrap_err().contains("has only"));
    }
}
