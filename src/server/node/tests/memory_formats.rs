//! The messages and the entries for hand-overs and comparisons of memories. `formats` says what to do if they change.

use std::path::Path;

use super::formats::Golden;
use crate::feature_level::FeatureLevel;
use crate::machine::{Command, StateHash};
use crate::protocol::UpgradeCluster;
use crate::protocol::extension::{ExtensionReply, ExtensionRequest};
use crate::protocol::hand_over::Steps;
use crate::replica::{Directive, Fingerprint, HashReport, Mark, MemoryVerdict, Piggyback, Report};
use crate::types::{ClusterId, Index};

#[test]
fn memories() {
    let directive = Directive { apply_limit: Index(9), verdict: Index(2), retry: None, diverged: None };
    let marked = |verdict| Piggyback::Marked(directive, Mark { at: Index(7), verdict });
    let differs = MemoryVerdict::Differs { is_outvoted: true };
    let verdicts = [MemoryVerdict::Equal, differs, MemoryVerdict::Replace, MemoryVerdict::Adopt];

    let report = Report { applied: None, mark: None, retry: None, needs_after: None, level: FeatureLevel(10) };
    let fingerprint = Fingerprint { ancestor: StateHash(3), hash: Some(StateHash(u128::MAX)) };
    let hashed = HashReport { at: Index(7), fingerprint, was_replaced: true };

    let hand_over = |steps| ExtensionRequest::HandOver { peer: "p".to_owned(), steps, timeout_ms: 9 };

    let mut golden = Golden::default();
    golden.add("mark", &marked(None));
    golden.add_each("verdict", verdicts.map(Some).map(marked));
    golden.add("report", &Piggyback::Hashed(report, hashed.into()));
    golden.add_each("request", [Steps::TrialAndEntry, Steps::Entry, Steps::Trial].map(hand_over));
    golden.add("seed", &ExtensionRequest::RotateSeedOnly { peer: "p".to_owned(), timeout_ms: 9 });
    golden.add("command", &Command::HandOver { by: Some("ann".to_owned()) });
    golden.add("dry run", &hand_over(Steps::DryRun));
    let upgrade = UpgradeCluster::to(b"component", None);
    golden.add("trial", &ExtensionRequest::TryUpgradeAndCalls { peer: "p".to_owned(), upgrade, timeout_ms: 9 });
    golden.add("samples", &ExtensionRequest::SampledQueries { peer: "p".to_owned(), cluster: ClusterId(2) });
    golden.add("queries", &ExtensionReply::SampledQueries(vec![(Some("ann".to_owned()), "get".into())]));
    golden.check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/node/tests/memories.golden"));
}
