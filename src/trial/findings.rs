//! The results of a trial.

use std::collections::BTreeSet;
use std::fmt;

use crate::machine::Sample;
use crate::protocol::UpgradeRefusal;
use crate::util::text::shorten;

/// Maximum size of a list of names in a message, in bytes.
const MAX_LIST_BYTES: usize = 600;

/// What an operator names to accept the loss of state that has no field in the snapshot.
const UNSAVED_STATE: &str = "unsaved-state";

/// The result of a trial in which a build has taken over the state.
#[derive(Debug, Default)]
pub(crate) struct Trial {
    pub(crate) losses: BTreeSet<Loss>,
    /// What the trial could not judge, and differences that need no consent.
    pub(crate) notes: Vec<String>,
    /// What breaks running clients. `None` if nothing does, but there is no sample, or one was not tried.
    pub(crate) breaking: Option<BTreeSet<String>>,
    /// A query whose answer a hand-over to the running build changes.
    pub(crate) witness: Option<Sample>,
    /// The linear memory of the new instance, in bytes.
    pub(crate) memory_bytes: u64,
}

impl Trial {
    /// Returns the result of a trial of the running build, or why its hand-over should not happen.
    pub(crate) fn without_losses(result: Result<Self, TrialError>) -> Result<Self, String> {
        let trial = result.map_err(TrialError::into_reason)?;
        trial.summarize_losses().map_or(Ok(trial), Err)
    }

    /// Says what a hand-over to the running build would lose, if anything.
    pub(crate) fn summarize_losses(&self) -> Option<String> {
        let mut paths = BTreeSet::new();
        let mut sentences = Vec::new();
        for loss in &self.losses {
            match &loss.kind {
                LossKind::Unsaved(_) => sentences.push(loss.to_string()),
                _ => drop(paths.insert(loss.path.clone())),
            }
        }
        if !paths.is_empty() {
            sentences.insert(0, format!("its `restore` would lose or change {}", list(&paths)));
        }
        (!sentences.is_empty()).then(|| sentences.join("; "))
    }
}

/// Why a build has not taken over the state.
#[derive(Debug)]
pub(crate) enum TrialError {
    /// The hand-over would fail, or later ones would.
    Refused(UpgradeRefusal),
    /// This node cannot tell, for this reason.
    NotRun(String),
}

impl TrialError {
    /// Says why there was no hand-over to the running build.
    pub(crate) fn into_reason(self) -> String {
        match self {
            Self::Refused(UpgradeRefusal::Refused(reason)) => format!("it refuses its own state: {reason}"),
            Self::Refused(UpgradeRefusal::Fault(fault)) => format!("it fails on its own state: {fault}"),
            Self::Refused(refusal) => refusal.to_string(),
            Self::NotRun(reason) => format!("the hand-over could not be tried on a copy: {reason}"),
        }
    }
}

impl<E: std::error::Error> From<E> for TrialError {
    fn from(error: E) -> Self {
        Self::NotRun(error.to_string())
    }
}

/// Something that the new instance does not keep as it is.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Loss {
    /// The names of the fields that lead there, which an operator's consent must repeat.
    pub(crate) path: String,
    pub(crate) kind: LossKind,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LossKind {
    /// The new build skips a stored field or variant, which has this many values.
    Skipped(u64),
    /// It reads a field, but its snapshot has those values nowhere.
    NotWritten,
    /// A field is not the same after it has restored its own snapshot.
    NotReadBack,
    /// Values change, although the build claims the same format.
    Altered,
    /// A list loses its order.
    Reordered,
    /// Values change in a migration, which needs no consent.
    Migrated,
    /// The running instance has state that its snapshot omits, which these calls show.
    Unsaved(String),
    /// So has the new instance.
    NewlyUnsaved(String),
}

impl Loss {
    pub(super) fn of_unsaved_state(kind: fn(String) -> LossKind, calls: &BTreeSet<String>) -> Option<Self> {
        (!calls.is_empty()).then(|| Self { path: UNSAVED_STATE.to_owned(), kind: kind(list(calls)) })
    }
}

impl LossKind {
    /// What the author of the build can do about it.
    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            Self::Skipped(_) => "keep its stored name with #[serde(rename)]",
            Self::NotWritten => "keep its type, and do not skip it when serializing",
            Self::NotReadBack => "let the build read back what it writes",
            Self::Altered | Self::Reordered | Self::Migrated => "keep its type, or migrate it under a new VERSION",
            Self::Unsaved(_) => "let the new build derive it from what is saved",
            Self::NewlyUnsaved(_) => "move it into a field that serde writes",
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNSAVED: &str =
            "state that its snapshot omits, such as a skipped field, a global variable or the order of a HashMap";
        let path = &self.path;
        match &self.kind {
            // This is often a whole collection.
            LossKind::Skipped(1) => write!(f, "the new build does not read {path}, which drops all that it holds"),
            LossKind::Skipped(count) => write!(f, "the new build does not read {path}, which drops {count} values"),
            LossKind::NotWritten => write!(f, "the new build reads {path}, but does not write these values again"),
            LossKind::NotReadBack => write!(f, "the new build would lose or change {path} in every hand-over"),
            LossKind::Altered => write!(f, "the new build has the same VERSION, but changes values of {path}"),
            LossKind::Reordered => write!(f, "the new build has the same VERSION, but changes the order of {path}"),
            LossKind::Migrated => write!(f, "the migration changes values of {path}"),
            LossKind::Unsaved(calls) => write!(f, "the running build has {UNSAVED}, and losing that changes {calls}"),
            LossKind::NewlyUnsaved(calls) => {
                write!(f, "the new build has {UNSAVED}, so its next hand-over would change {calls}")
            }
        }
    }
}

/// Joins names for a message.
pub(super) fn list(names: &BTreeSet<String>) -> String {
    let all = Vec::from_iter(names.iter().map(String::as_str)).join(", ");
    let shown = shorten(&all, MAX_LIST_BYTES);
    if shown.len() < all.len() { format!("{shown}…") } else { all }
}
