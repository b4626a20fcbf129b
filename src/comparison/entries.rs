//! Decides whether two builds have made the same of an entry.

use std::mem::{discriminant, take};

use super::fork::last_id;
use super::lagging_view::LaggingView;
use super::text::{describe_item, describe_keys, shown};
use super::writes::{compare_items, has_same_bytes};
use super::{Answer, Answers, Effect, Fork, Invocation, ItemId};
use crate::description::Agreement;
use crate::machine::Machine;
use crate::raft::Entry;
use crate::service::{StoreError, first_id_at};

/// Compares consecutive entries, which the machines can have applied long before.
pub(crate) struct Comparison {
    old_view: LaggingView,
    new_view: LaggingView,
    is_stale: bool,
    /// The last IDs of both builds, as of the last entry at which they could move apart.
    last_ids: [u64; 2],
}

/// An entry that has run both builds.
pub(crate) struct Compared {
    pub(crate) invocation: Invocation,
    /// The effects have views if they differ.
    pub(crate) old: Effect,
    pub(crate) new: Effect,
    pub(crate) has_same_answer: bool,
    pub(crate) writes: Agreement,
    /// The first row or timer that differs.
    item: Option<ItemId>,
}

impl Comparison {
    /// Begins after the entry that both machines have applied last.
    pub(crate) fn begin(old: &Machine, fork: &Fork) -> Result<Self, StoreError> {
        let last_ids = [last_id(old)?, last_id(&fork.machine)?];
        Ok(Self { old_view: LaggingView::of(old), new_view: LaggingView::of(&fork.machine), is_stale: false, last_ids })
    }

    /// Whether both builds would get the same IDs at the next entry. If one has taken more, that holds again once the
    /// time has overtaken its counter. Until then it takes a new fork: a counter that was set back would repeat the keys
    /// of rows that only the new build has.
    pub(crate) fn has_same_ids(&self, entry: &Entry) -> bool {
        let [old, new] = self.last_ids;
        old == new || old.max(new) < first_id_at(entry.time_ms)
    }

    /// Whether the states no longer correspond, so that the new build must be forked again.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Compares the next entry. `None` unless it is the component's own work: the rest can differ as the descriptions
    /// do, and a retry gets a stored reply, which either build can have encoded.
    pub(crate) fn compare(
        &mut self,
        invocation: Option<Invocation>,
        mut old: Effect,
        mut new: Effect,
    ) -> Result<Option<Compared>, StoreError> {
        self.old_view.push(take(&mut old.trace));
        self.new_view.push(take(&mut new.trace));

        let invocation = invocation.filter(|it| it.runs_component() && !old.is_retry());
        let has_same_answer = match &invocation {
            Some(invocation) => answers(invocation, &old, &new).agree(),
            None => old.is_retry() || discriminant(&old.applied.outcome) == discriminant(&new.applied.outcome),
        };
        let (writes, item) = if has_same_answer && has_same_bytes(&old, &new) {
            (Agreement::Same, None)
        } else {
            old.views = self.old_view.around_last()?;
            new.views = self.new_view.around_last()?;
            if let (Some((_, old)), Some((_, new))) = (&old.views, &new.views) {
                self.last_ids = [old.last_id()?, new.last_id()?];
            }
            compare_items(&old, &new)?
        };

        self.is_stale |= !has_same_answer || writes.is_different() || new.is_fatal();
        Ok(invocation.map(|invocation| Compared { invocation, old, new, has_same_answer, writes, item }))
    }
}

impl Compared {
    pub(crate) fn differs(&self) -> bool {
        !self.has_same_answer || self.writes.is_different()
    }

    pub(crate) fn answers(&self) -> Answers<'_> {
        answers(&self.invocation, &self.old, &self.new)
    }

    /// What the old and the new build have done, in a line each: the answer, and the keys that a backend has changed.
    /// If the answers of services agree, the first item that does not follows.
    pub(crate) fn describe(&self) -> Result<[String; 2], StoreError> {
        let mut lines = self.answers().describe();
        let item = self.item.as_ref().filter(|_| self.has_same_answer);
        for (line, effect) in lines.iter_mut().zip([&self.old, &self.new]) {
            if effect.interface.is_none() {
                *line += &describe_keys(&effect.applied.changed);
            } else if let Some((id, (_, state))) = item.zip(effect.views.as_ref()) {
                *line += &describe_item(id.read(state)?.as_ref(), state.description());
            }
        }
        if let (Some(_), Agreement::Different(path)) = (item, &self.writes)
            && !path.is_empty()
        {
            lines[1] += &format!(" ({} differs)", shown(path));
        }
        Ok(lines)
    }
}

fn answers<'a>(invocation: &'a Invocation, old: &'a Effect, new: &'a Effect) -> Answers<'a> {
    let [old, new] = [old, new].map(|effect| Answer { reply: effect.reply(), interface: effect.interface.as_deref() });
    Answers { data: invocation.data.as_ref(), old, new }
}
