//! What to say when a replay does not reproduce what a cluster has recorded.

use std::env::consts::{ARCH, OS};
use std::sync::LazyLock;

use crate::types::Index;
use crate::wasm::ENGINE;

/// Everything known that can change the outcome of an entry.
pub(crate) static THIS_ENGINE: LazyLock<String> =
    LazyLock::new(|| format!("zraft {} with {ENGINE} on {ARCH} {OS}", env!("CARGO_PKG_VERSION")));

/// Why entries are unverified, what that risks, and the remedy.
pub(crate) const NO_CHAIN: &str = "no later hash chain is recorded. Below feature level 9, another release or system \
                                   can replay to another state. If either has changed, use a backup from `zraft \
                                   replay SOURCE --at MOMENT --save FILE` on the former one";

/// Begins the warning about these entries.
pub(crate) fn unverified(first: Index, last: Index) -> String {
    if first == last {
        format!("entry {last} is unverified")
    } else {
        format!("entries {first} to {last} are unverified")
    }
}

/// A replay has another hash chain than the one that was recorded.
#[derive(Debug, thiserror::Error)]
#[error(
    "the replay contradicts the hash chain that was recorded at entry {at}, so its state differs from the original. {}",
    explanation(.engine.as_deref())
)]
pub(crate) struct Contradiction {
    pub(super) at: Index,
    /// The engine that has computed the recorded chain, if that is known.
    pub(super) engine: Option<String>,
}

/// Names the engine that has run the entries and this one, the likely causes of a difference, and the remedy.
pub(super) fn explanation(former: Option<&str>) -> String {
    const OTHER_CAUSES: &str = "the component is not deterministic, or the recording peer had diverged";

    let this = THIS_ENGINE.as_str();
    let cause = match former {
        Some(former) if former != this => {
            format!("The record is from {former}, and this is {this}, which can compute other outcomes")
        }
        Some(_) => format!(
            "The record is from the same engine, {this}. So the system or the cached machine code differs, \
             {OTHER_CAUSES}"
        ),
        None => format!(
            "The record does not name its engine, and this is {this}. Either the two compute other outcomes, \
             {OTHER_CAUSES}"
        ),
    };
    format!(
        "{cause}. The source is unchanged. Run `zraft replay SOURCE --at MOMENT --save FILE` with the release and on the \
         system that ran those entries, which writes a backup that needs no replay"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_contradiction_names_the_engines_that_are_known_and_a_remedy() {
        let cases = [
            (Some("zraft 0 on macos"), "is from zraft 0 on macos"),
            (Some(THIS_ENGINE.as_str()), "the same engine"),
            (None, "does not name its engine"),
        ];
        for (engine, expected) in cases {
            let text = Contradiction { at: Index(7), engine: engine.map(str::to_owned) }.to_string();
            assert!(["entry 7", expected, ENGINE, "--save"].iter().all(|part| text.contains(part)), "{text}");
        }
    }
}
