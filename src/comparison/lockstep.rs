//! Runs both builds on one thread, entry by entry.

use super::{Compared, Comparison, ComparisonError, Effect, Fork, Invocation, NewBuild};
use crate::machine::{ComponentSource, Machine, Rulings};
use crate::raft::Entry;

/// The machines of both builds.
pub(crate) struct Lockstep {
    old: Machine,
    build: NewBuild,
    /// `None` from a difference to the next entry.
    fork: Option<Fork>,
}

impl Lockstep {
    pub(crate) fn new(old: Machine, build: NewBuild, fork: Fork) -> Self {
        Self { old, build, fork: Some(fork) }
    }

    /// Applies the next entry, which must not be an upgrade, to both builds. `rulings` are those of the old build.
    pub(crate) fn apply(
        &mut self,
        entry: &Entry,
        rulings: &Rulings,
        components: &mut dyn ComponentSource,
    ) -> Result<Option<Compared>, ComparisonError> {
        let mut fork = self.fork.take().map_or_else(|| self.build.fork(&mut self.old, components), Ok)?;
        let mut comparison = Comparison::begin(&self.old, &fork)?;
        if !comparison.has_same_ids(entry) {
            fork = self.build.fork(&mut self.old, components)?;
            comparison = Comparison::begin(&self.old, &fork)?;
        }

        let invocation = Invocation::of(entry, &self.old);
        let old = Effect::apply(&mut self.old, entry, rulings, components)?;
        let new = fork.apply(entry, rulings, components)?;
        let compared = comparison.compare(invocation, old, new)?;

        self.fork = (!comparison.is_stale()).then_some(fork);
        Ok(compared)
    }
}
