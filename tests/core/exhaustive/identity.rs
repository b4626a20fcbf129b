//! Computes a digest of a peer's state, which the checker uses to recognize states that it has already seen.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use zraft::types::{Digest, Incarnation};

use crate::exhaustive::local::{self, ELECTION_TICKS, Input};
use crate::peer::Peer;

/// Fields of the core (`src/raft`) that hold time and randomness. The model turns their effects into [`Input`]s, so
/// they do not distinguish states. If you rename such a field, update this list. `has_proposed` matters only after a
/// rollback, which the model does not include.
const IGNORED: [&str; 14] = [
    "timeout_ticks",
    "heartbeat_ticks",
    "ticks_since_sent",
    "active_ticks",
    "leader_silent_ticks",
    "longest_ticks",
    "ticks_since_longest",
    "has_lost_leader",
    "unheard_ticks",
    "followed_ticks",
    "next_read",
    "now",
    "starts",
    "has_proposed",
];
/// Tick counters in the core for which it only matters whether they have reached the election timeout.
const THRESHOLDS: [&str; 3] = ["silent_ticks", "elapsed_ticks", "disk_silent_ticks"];

/// Returns a digest of a peer's state, and whether the peer is still within its election timeout.
pub fn of(peer: &Peer) -> (Digest, bool) {
    let text = format!("{:?} {:?} {:?} {:?}", peer.raft, peer.disk, peer.writes, peer.machine);
    let text = replace_between(&text, "rng: ChaCha8Rng", ", log: Log", |_| String::new());
    let text =
        if peer.raft.is_leader() { replace_between(&text, "QuorumLatency {", "}", |_| String::new()) } else { text };
    let text = replace_between(&text, "LogClock {", "}", |_| String::new());
    let text = replace_between(&text, "held: [", "], clock_ms", held_set);
    let (text, is_within_timeout) = without_time(&text);
    (Digest::of(without_token_base(&text).as_bytes()), is_within_timeout)
}

/// Removes the values of [`IGNORED`] fields, and reduces [`THRESHOLDS`] to whether they are reached.
fn without_time(text: &str) -> (String, bool) {
    let (mut out, mut rest, mut is_within_timeout) = (String::with_capacity(text.len()), text, true);
    while let Some(at) = rest.find(": ") {
        let (head, tail) = rest.split_at(at + 2);
        out.push_str(head);
        let name = head[..at].rsplit(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default();
        let word = tail.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(tail.len());
        rest = if THRESHOLDS.contains(&name) {
            let is_over = tail[..word].parse::<u32>().expect("ticks are a number") >= ELECTION_TICKS;
            is_within_timeout &= !is_over || name == "disk_silent_ticks";
            out.push(if is_over { '>' } else { '<' });
            &tail[word..]
        } else if IGNORED.contains(&name) {
            let list = tail.starts_with('[').then(|| tail.find(']').expect("a list ends"));
            &tail[list.unwrap_or(word)..]
        } else {
            tail
        };
    }
    out.push_str(rest);
    (out, is_within_timeout)
}

/// Renumbers write tokens relative to the next one, since the number of earlier writes is irrelevant.
fn without_token_base(text: &str) -> String {
    let number = |part: &str| -> u64 {
        let end = part.find(')').expect("a token ends");
        part[..end].parse().expect("a token is a number")
    };
    let next = text.split_once("next_token: WriteToken(").map_or(0, |(_, part)| number(part));
    let mut parts = text.split("WriteToken(");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let _ = write!(out, "back {}", next - number(part));
        out.push_str(&part[part.find(')').expect("a token ends")..]);
    }
    out
}

/// Replaces the text between two markers, both of which must be present.
fn replace_between(text: &str, from: &str, to: &str, with: impl Fn(&str) -> String) -> String {
    let (head, tail) = text.split_once(from).expect("the first mark");
    let (part, tail) = tail.split_once(to).expect("the second mark");
    format!("{head}{from}{}{to}{tail}", with(part))
}

/// Normalizes the messages that are waiting for writes to a set. The network is also a set, so their order and
/// multiplicity do not matter. A message that waits for two writes is sent after the first.
fn held_set(list: &str) -> String {
    let parts = list.split("(WriteToken(").skip(1).filter_map(|part| part.trim_end_matches(", ").split_once("), "));
    let mut first = BTreeMap::new();
    for (token, envelope) in parts {
        let token: u64 = token.parse().expect("a token is a number");
        let earliest = first.entry(envelope).or_insert(token);
        *earliest = token.min(*earliest);
    }
    first.iter().map(|(envelope, token)| format!("(WriteToken({token}), {envelope}")).collect()
}

#[test]
fn only_time_and_randomness_do_not_distinguish_states() {
    let configuration = crate::peer::configuration(3);
    let peer = local::start(Incarnation(1), Some(configuration.clone()));
    let (identity, is_within_timeout) = of(&peer);
    assert!(is_within_timeout);
    let mut older = peer.clone();
    older.raft.tick(0);
    assert_eq!(of(&older), (identity, true), "one tick makes no difference");
    (1..ELECTION_TICKS).for_each(|_| older.raft.tick(0));
    let (timed_out, is_within_timeout) = of(&older);
    assert!(!is_within_timeout && timed_out != identity, "an election timeout makes a difference");
    let pre_candidate = local::step(&peer, Input::Timeout, &configuration).expect("it starts a pre-vote").peer;
    assert_ne!(of(&pre_candidate).0, identity);
    let restarted = local::step(&pre_candidate, Input::Crash, &configuration).expect("it restarts").peer;
    assert_eq!(of(&restarted), (identity, true), "another random timeout makes no difference");
}
