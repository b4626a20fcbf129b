//! Prints a plan, and carries it out. Nothing is stored: after an interruption, a new plan has what is left.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde_json::json;

use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::progress;
use crate::cli::common::selection::listed;
use crate::client::fleet::{FleetAdmin, FleetError, Move, PlacementError, Plan};
use crate::types::ClusterId;

/// Maximum number of moves at a time, and of those to one node. Each might send a whole state.
const MAX_MOVES: usize = 16;
const MAX_MOVES_TO_NODE: usize = 2;

/// How many plans are carried out. A further one is needed if a move fails, or if clusters change meanwhile.
const MAX_PLANS: usize = 4;

/// Carries out plans until one is empty.
pub(super) async fn converge(
    fleet: &FleetAdmin,
    plan: impl AsyncFn(&FleetAdmin) -> Result<Plan, FleetError>,
    timeout: Duration,
    output: Output,
) -> Result<(), Failure> {
    let unfinished =
        |error: FleetError| Failure::unfinished(error.to_string()).with_advice("run this again to continue");
    let mut current = plan(fleet).await?;
    let (mut moved, mut failed) = (0, Vec::new());
    for _ in 0..MAX_PLANS {
        if !current.changing.is_empty() {
            finish_changes(fleet, &current, timeout, output).await;
            current = plan(fleet).await.map_err(unfinished)?;
        }
        if current.moves.is_empty() {
            break;
        }

        // A node that has failed a cluster is tried again only if there is no other.
        if !failed.is_empty() {
            let other = plan(&fleet.avoiding(failed.clone())).await.map_err(unfinished)?;
            if !other.moves.is_empty() && other.blocked.len() <= current.blocked.len() {
                current = other;
            }
        }
        show(&current, output);
        moved += make_moves(fleet, &current.moves, &mut failed, timeout, output).await;
        current = plan(fleet).await.map_err(unfinished)?;
    }

    let left = current.moves.len() + current.changing.len();
    if left > 0 {
        return Err(Failure::unfinished(format!("{moved} peers were moved, and {left} are left; run this again")));
    }
    output.result(format_args!("{moved} peers were moved"), &json!({ "moved": moved }));
    show_blocked(&current, output);
    blocked_failure(&current, if moved == 0 { Failure::failed } else { Failure::unfinished })
}

pub(super) fn show(plan: &Plan, output: Output) {
    output.say(format_args!("the plan has {} moves", plan.moves.len()));
    for Move { from, to, .. } in &plan.moves {
        output.result(format_args!("  {from} -> {to}"), &json!({ "peer": from, "to": to, "result": "planned" }));
    }
    show_blocked(plan, output);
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
    let advice = match reason {
        PlacementError::TooFewZones => "add a node in another zone, or pass --ignore-zones",
        PlacementError::TooFewNodes { .. } => "add a node",
        PlacementError::NoLeader => "start most of its nodes, or recover or delete it",
        PlacementError::Stranded => "start its node; if the cluster was deleted or is lost, use `zraft forget --force`",
    };
    Err(failure(format!("{} cannot move: {reason}", listed(&names))).with_advice(advice))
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

/// Returns how many moves have succeeded. One that fails is added to `failed`, and ends those of its cluster.
async fn make_moves(
    fleet: &FleetAdmin,
    moves: &[Move],
    failed: &mut Vec<Move>,
    timeout: Duration,
    output: Output,
) -> usize {
    let mut waiting: BTreeMap<ClusterId, VecDeque<&Move>> = BTreeMap::new();
    moves.iter().for_each(|step| waiting.entry(step.cluster).or_default().push_back(step));

    let mut running: Vec<&Move> = Vec::new();
    let mut results = FuturesUnordered::new();
    let mut done = 0;
    loop {
        for steps in waiting.values_mut() {
            let is_free = |step: &mut &Move| {
                let to_node = running.iter().filter(|other| other.to.node() == step.to.node()).count();
                let has_turn = running.iter().all(|other| other.cluster != step.cluster);
                running.len() < MAX_MOVES && to_node < MAX_MOVES_TO_NODE && has_turn
            };
            if let Some(step) = steps.pop_front_if(is_free) {
                running.push(step);
                results.push(async move { (step, fleet.move_peer(step, timeout).await) });
            }
        }

        let describe = async || format!("{done} of {} moved; {} more receive their state", moves.len(), running.len());
        let Some((step, result)) = progress::during(results.next(), describe).await else { return done };
        running.retain(|other| *other != step);

        let Move { from, to, cluster, .. } = step;
        if let Err(error) = result {
            waiting.remove(cluster);
            failed.push(step.clone());
            let json = json!({ "peer": from, "to": to, "result": "failed", "error": error.to_string() });
            output.result(format_args!("{from} was not moved: {error}"), &json);
        } else {
            done += 1;
            let json = json!({ "peer": from, "to": to, "result": "moved" });
            output.result(format_args!("[{done}/{}] {from} has moved to {}", moves.len(), to.node()), &json);
        }
    }
}
