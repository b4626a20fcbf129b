//! Model-checks the Raft core by exploring every run of three peers within small bounds. The simulation (`sim`) samples
//! long runs with many faults, while this checker covers short runs exhaustively.
//!
//! A [`State`](world::State) of the model consists of three peers, each the real core with its disk, and the messages
//! between them. From each state, the checker tries every event that the bounds allow:
//!
//! - A message arrives. Messages can be reordered, duplicated or lost.
//! - A peer's oldest write becomes durable.
//! - A peer's election timeout expires.
//! - A leader receives a command or the membership change.
//! - A process crashes, loses the writes that are not yet durable, and restarts.
//!
//! The invariants in `promises` are checked in every state.
//!
//! `cargo test` runs a [`SAMPLE`] of the [`SMALL`] scopes, and `tests/core/whole` runs all of them. The [`LARGE`] ones
//! take minutes:
//!
//! ```text
//! EXHAUSTIVE_LARGE=1 cargo test --release --no-default-features --test core exhaustive -- --nocapture
//! ```
//!
//! Each scope prints its number of states. A failure prints the shortest run that violates an invariant.
//!
//! # Bounds
//!
//! There are three peers, and elections in terms 2 and 3. Term 1 holds the cluster's first entry and has no leader.
//! Runs that enter term 4 are not explored further, and messages of term 4 are dropped. [`Budget`] bounds the events
//! that are not caused by other events. Messages and writes need no bound, since only finitely many distinct ones
//! exist.
//!
//! # Time and randomness
//!
//! The model does not count ticks. Instead, "an election timeout expires" is an event that can happen whenever the
//! budget allows. Random timeouts, the random number generator and tick counters therefore do not distinguish states
//! (see `identity`). Apart from those, peers are compared by their full `Debug` output. A new field thus counts unless
//! it is explicitly excluded, two states are never merged by accident, and the core only has to implement `Clone` for
//! the checker.
//!
//! Formatting that output is slow. However, a peer's reaction to an input depends only on its own state, so the core
//! runs just once for each pair of peer state and input (see `table`). There are a few thousand such pairs.
//!
//! # What is left out
//!
//! The following can happen to a real cluster, but not in this model. The simulation covers it.
//!
//! - Snapshots, reads, requested leadership transfers, and byte limits. A leader that leaves the cluster appoints its
//!   successor.
//! - Late pre-votes. A pre-vote and its reply arrive immediately, while the sender is still a pre-candidate.
//! - Some late messages. A message is dropped as soon as it would have no effect, either now or after a crash of its
//!   receiver. Requests are thus redelivered as long as that has an effect, and old messages do arrive late, but not if
//!   they would only become effective after some further event. Two kinds are kept even though they have no immediate
//!   effect: rejected appends, and vote requests to a leader or to a follower that has recently heard from one.
//! - Delays in applying committed and durable entries, and in reading entries from the disk.
//! - Heartbeats beyond the budget, and those of a leader that steps down because it gets no replies.
//! - Pre-votes from a peer with pending writes, unless a write has become durable since it last heard from its leader.
//!   Otherwise the core considers its disk stalled.
//! - Runs that differ only in the IDs of the peers. As long as the peers are symmetric, the first one campaigns first.

mod identity;
mod local;
mod promises;
mod table;
mod world;

use std::time::Instant;

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use world::{Budget, Scope, World};

use crate::sample::is_whole;

const NOTHING: Budget = Budget { timeouts: 0, proposals: 0, changes: 0, crashes: 0, heartbeats: 0 };

const BOTH: &str = "both terms have had a leader";
const OVERWRITTEN: &str = "an entry is overwritten";
const COMMAND: &str = "a command is committed";
const COMPLETE: &str = "the change is complete";
const TAKEN_OVER: &str = "the second leader completes the change";
const JOINT: &str = "a leader inherits a joint configuration";

const ELECTION: Scope = Scope {
    name: "elections among three",
    from: &[1, 2, 3],
    to: &[1, 2, 3],
    budget: Budget { timeouts: 3, ..NOTHING },
    is_symmetric: true,
    reaches: &[BOTH, OVERWRITTEN],
};

const COMMANDS: Scope = Scope {
    name: "a command",
    budget: Budget { timeouts: 2, proposals: 1, ..NOTHING },
    reaches: &[BOTH, OVERWRITTEN, COMMAND],
    ..ELECTION
};

const GROWTH: Scope = Scope {
    name: "two become three",
    from: &[1, 2],
    to: &[1, 2, 3],
    budget: Budget { timeouts: 2, changes: 1, ..NOTHING },
    is_symmetric: true,
    reaches: &[BOTH, COMPLETE, TAKEN_OVER, JOINT],
};

const REPLACEMENT: Scope =
    Scope { name: "one of two is replaced", from: &[1, 2], to: &[2, 3], is_symmetric: false, ..GROWTH };

const REMOVAL: Scope = Scope {
    name: "three become two",
    from: &[1, 2, 3],
    to: &[2, 3],
    is_symmetric: false,
    reaches: &[BOTH, OVERWRITTEN, COMPLETE, TAKEN_OVER, JOINT],
    ..GROWTH
};

const CRASH_OF_TWO: Scope = Scope {
    name: "a command, a crash and a heartbeat among two",
    from: &[1, 2],
    to: &[1, 2],
    budget: Budget { timeouts: 2, proposals: 1, crashes: 1, heartbeats: 1, ..NOTHING },
    is_symmetric: true,
    reaches: &[BOTH, COMMAND],
};

const CRASH: Scope = Scope {
    name: "a crash among three",
    budget: Budget { timeouts: 2, crashes: 1, ..NOTHING },
    reaches: &[BOTH, OVERWRITTEN],
    ..ELECTION
};

/// Scopes that take seconds in an optimized build.
const SMALL: [Scope; 4] = [GROWTH, REPLACEMENT, CRASH_OF_TWO, COMMANDS];

/// Scopes that are fast without optimization.
const SAMPLE: [Scope; 1] = [Scope {
    name: "a command and a crash among two",
    budget: Budget { heartbeats: 0, ..CRASH_OF_TWO.budget },
    ..CRASH_OF_TWO
}];

/// Scopes that take minutes.
const LARGE: [Scope; 4] = [
    ELECTION,
    CRASH,
    REMOVAL,
    Scope {
        name: "one of two is replaced, and a crash",
        budget: Budget { crashes: 1, ..GROWTH.budget },
        ..REPLACEMENT
    },
];

#[test]
fn exhaustive() {
    let is_large = std::env::var("EXHAUSTIVE_LARGE").is_ok();
    let scopes = if is_large || is_whole() { SMALL.to_vec() } else { SAMPLE.to_vec() };
    scopes.into_iter().chain(LARGE.into_iter().filter(|_| is_large)).for_each(explore);
}

fn explore(scope: Scope) {
    let start = Instant::now();
    let (name, budget) = (scope.name, scope.budget);
    let checker = World::new(scope.clone()).checker().finish_when(HasDiscoveries::AnyFailures).spawn_dfs().join();
    let (states, transitions, depth) = (checker.unique_state_count(), checker.state_count(), checker.max_depth());
    let (peers, lossy_crashes) = checker.model().counts();
    println!(
        "{name}: {states} unique states, {transitions} transitions, depth {depth}, {peers} states of a peer, \
         in {:.1} s; {budget:?}",
        start.elapsed().as_secs_f64()
    );
    if violated(&checker).is_some() {
        report_shortest_run(scope);
    }
    assert!(checker.is_done(), "not every state was explored");
    checker.assert_properties();
    assert!(budget.crashes == 0 || lossy_crashes > 0, "no crash lost a write");
}

/// Returns the name of a violated invariant, if there is one.
fn violated(checker: &impl Checker<World>) -> Option<&'static str> {
    let found = checker.discoveries();
    let properties = checker.model().properties();
    let invariants = properties.iter().filter(|property| matches!(property.expectation, Expectation::Always));
    invariants.map(|property| property.name).find(|name| found.contains_key(name))
}

/// Explores the scope again breadth-first, and prints the shortest run that violates an invariant.
fn report_shortest_run(scope: Scope) {
    let checker = World::new(scope).checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let invariant = violated(&checker).expect("the invariant is violated again");
    eprintln!("\nthis run violates the invariant \"{invariant}\":");
    for action in checker.discovery(invariant).expect("a run").into_actions() {
        eprintln!("  {}", checker.model().format_action(&action));
    }
    panic!("violated: {invariant}");
}
