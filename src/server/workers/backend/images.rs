//! Decides when the main machine is copied into an [`Image`], and how long that is kept.
//!
//! Each new query machine, canary or snapshot starts from a recent image. A leader keeps one afterwards, because
//! only there do commands run for the first time, and kill the machine. So does a peer whose snapshot is damaged, and a
//! follower that answers queries from a large state. Queries wait for each copy, which takes several times as long if it
//! cannot reuse the memory of the last one.
//!
//! If a state is small and its commands are slow, a query machine catches up through an image too. That of an exact
//! backend is renewed from a recent one in any case, within a bounded share of the time.

use std::sync::Arc;
use std::time::Duration;

use crate::machine::{Image, Runner};
use crate::server::memory::Purpose;
use crate::server::memory::policy::SMALL_BACKEND_BYTES;
use crate::server::workers::backend::build::MachineSource;
use crate::server::workers::common::Common;
use crate::sys::clock::thread_cpu_time;
use crate::types::Index;

/// A leader renews its image once entries have taken this many times as long as the last copy. That bounds both the
/// time spent on copies, and the replay after a crash.
const COPIES_PER_INTERVAL: u32 = 10;

/// The bounds of that interval.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
pub(crate) const MAX_INTERVAL: Duration = Duration::from_secs(2);

/// A new machine starts from the latest image if the entries since took at most this many times as long as a copy.
const MAX_REPLAYED_COPIES: u32 = 2;

/// A query machine takes an image instead of entries that took over this many times as long as a copy. With loading it,
/// that costs two copies, of which one delays commands.
const MIN_SKIPPED_COPIES: u32 = 3;

/// It does so only if a copy takes at most this long, since a query waits for it. Unit tests must not depend on their speed.
const MAX_QUICK_COPY: Duration = if cfg!(test) { Duration::MAX } else { Duration::from_millis(3) };

/// After this many images it repeats the entries once, which can reveal a query that has changed the state.
pub(crate) const MAX_SKIPS_IN_A_ROW: u32 = 31;

/// A query machine is renewed once it has served queries for this many times as long as a copy takes, and at least for
/// the minimum. Commands and queries then each wait for a hundredth of the time at most.
const COPIES_PER_RENEWAL: u32 = 200;
pub(crate) const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

/// The images of one peer. The latest is in its [`Runner`]. All times are CPU times.
#[derive(Default)]
pub(crate) struct Images {
    /// What the last image took.
    copy_time: Duration,
    /// The size of the state that the last image holds.
    size_bytes: u64,
    /// What the entries since the last attempt took.
    replay_time: Duration,
    /// Whether the node had no room for that attempt. A leader forgets that once there is room.
    lacked_room: bool,
    /// Whether the component could not be copied.
    is_unsupported: bool,
    /// Whether the image outlasts the current job.
    is_kept: bool,
    /// Whether the last entries ran as on a leader.
    is_leading: bool,
    /// How many images query machines have taken since one last repeated slow entries.
    skips: u32,
    /// Lets a test treat its component as one that cannot be copied.
    #[cfg(test)]
    pub(crate) are_disabled: bool,
}

impl Images {
    /// Whether the next machine will probably come from an image.
    pub(super) fn are_available(&self) -> bool {
        !self.lacked_room && !self.is_unsupported
    }

    /// How much work of entries a query machine may lack until a query comes, if images let it catch up quickly.
    pub(super) fn tolerated_lag(&self) -> Option<Duration> {
        self.are_quick().then(|| self.interval())
    }

    fn are_quick(&self) -> bool {
        self.are_available() && self.copy_time < MAX_QUICK_COPY
    }

    /// Returns an image of the current state, if that is cheaper than to repeat entries that took this long.
    pub(super) fn instead_of(&mut self, common: &mut Common, replay_time: Duration) -> Option<Arc<Image>> {
        if !self.are_quick() || replay_time <= self.copy_time * MIN_SKIPPED_COPIES {
            return None;
        }
        if self.skips == MAX_SKIPS_IN_A_ROW {
            self.skips = 0;
            return None;
        }

        self.skips += 1;
        // Each copy restarts the interval of `prepare_for_crash`, so a leader must keep this one instead.
        self.is_kept |= self.is_leading;
        self.current(common, 0)
    }

    /// Returns a recent image, if a query machine that has served queries for this long is due for one. The latest image
    /// will do if the entries since are quicker than a copy. Commands then do not wait at all.
    pub(in crate::server::workers) fn for_renewal(&mut self, common: &mut Common, age: Duration) -> Option<Arc<Image>> {
        let is_due = age >= MIN_RENEWAL_INTERVAL.max(self.copy_time * COPIES_PER_RENEWAL) && common.is_exact();
        if !is_due {
            return None;
        }
        // A memory cannot shrink, so a machine that has outgrown the image would be built anew.
        let is_recent = self.replay_time <= self.copy_time && common.memory_bytes() <= self.size_bytes;
        if is_recent && let Some(image) = latest(common) {
            return Some(Arc::clone(image));
        }

        // While a snapshot is written from the latest image, a new one would need fresh memory.
        if !latest(common).is_none_or(is_reusable) || !self.has_room(common, Purpose::Optional, 0) {
            return None;
        }
        self.is_kept |= self.is_leading;
        self.current(common, 0)
    }

    /// Keeps an image of the current state, for a crash that is likely.
    pub(super) fn keep_current(&mut self, common: &mut Common) {
        self.is_kept |= self.current(common, 0).is_some();
    }

    /// Whether a new image fits, with `added_bytes` more. It reuses the memory of the latest image, unless another thread
    /// still reads that one. The state may have grown since, and that part always needs new memory.
    fn has_room(&self, common: &Common, purpose: Purpose, added_bytes: u64) -> bool {
        let reused_bytes = if latest(common).is_some_and(is_reusable) { self.size_bytes } else { 0 };
        let needed_bytes = common.memory_bytes().saturating_sub(reused_bytes) + added_bytes;
        needed_bytes == 0 || common.source.memory.room_for(purpose, needed_bytes).is_ok()
    }

    /// How much work of entries justifies a copy.
    pub(super) fn interval(&self) -> Duration {
        (self.copy_time * COPIES_PER_INTERVAL).clamp(MIN_INTERVAL, MAX_INTERVAL)
    }

    pub(super) fn applied(&mut self, took: Duration) {
        self.replay_time += took;
    }

    /// Bounds the time of a rebuild, before entries run that might kill the machine. Returns whether a new image
    /// was due.
    pub(super) fn prepare_for_crash(&mut self, common: &mut Common) -> bool {
        self.is_leading = true;
        let size_bytes = common.memory_bytes();
        // With cheap commands, it could take hours until an image is due again after a brief shortage.
        self.lacked_room &= !common.source.memory.had_spare_room(size_bytes);
        // A small state is quickly restored, and a node can have thousands of them.
        let is_missing = latest(common).is_none() && size_bytes > SMALL_BACKEND_BYTES && self.are_available();
        // While a snapshot is written from the latest image, a new one would be a third copy.
        let is_due = self.replay_time >= self.interval() && latest(common).is_none_or(is_reusable);
        if is_missing || is_due {
            self.renew(common, Purpose::Optional, 0);
            self.is_kept = true;
        }
        is_missing || is_due
    }

    /// One crash is often followed by another, which should not replay the same entries again.
    pub(super) fn rebuilt(&mut self, common: &mut Common) {
        if self.replay_time > self.copy_time {
            self.refresh(common);
        }
    }

    /// Renews the image, if there is one.
    pub(super) fn refresh(&mut self, common: &mut Common) {
        if latest(common).is_some() {
            self.renew(common, Purpose::Required, 0);
        }
    }

    pub(super) fn refresh_if_before(&mut self, common: &mut Common, index: Index) {
        if latest(common).is_some_and(|image| image.index() < index) {
            self.renew(common, Purpose::Required, 0);
        }
    }

    /// The peer follows.
    pub(super) fn stop_keeping(&mut self) {
        self.is_kept = false;
        self.is_leading = false;
    }

    /// Drops the image unless it is worth its memory. Runs after every job. `is_read` says whether the peer answers
    /// queries from a large state.
    pub(super) fn trim(&self, common: &mut Common, is_read: bool) {
        if !(self.is_kept || is_read) || common.source.memory.is_low() {
            common.drop_image();
        }
    }

    /// Returns an image of the current state, if there is room for it and for `added_bytes` more.
    pub(super) fn current(&mut self, common: &mut Common, added_bytes: u64) -> Option<Arc<Image>> {
        let applied = common.machine()?.applied().index;
        if latest(common).is_none_or(|image| image.index() != applied) {
            self.renew(common, Purpose::Required, added_bytes);
        }
        latest(common).filter(|image| image.index() == applied).cloned()
    }

    /// Returns a way to another machine with the current state through an image, if there is room as for
    /// [`current`](Self::current). A few entries are replayed on the latest one, which spares commands a pause.
    pub(super) fn recent(&mut self, common: &mut Common, added_bytes: u64) -> Option<MachineSource> {
        let image = match latest(common) {
            Some(image) if self.replay_time <= self.copy_time * MAX_REPLAYED_COPIES => Arc::clone(image),
            _ => self.current(common, added_bytes)?,
        };
        Some(MachineSource::Image(image, common.runner.as_ref()?.target().clone()))
    }

    /// Returns the quickest way to another machine with the current state.
    pub(in crate::server::workers) fn source(&mut self, common: &mut Common) -> Option<MachineSource> {
        let from_image = self.recent(common, common.memory_bytes());
        from_image.or_else(|| Some(MachineSource::Log(common.runner.as_ref()?.target().clone())))
    }

    /// Replaces the image by one of the current state. Drops it instead, unless there is room for the new one and for
    /// `added_bytes` more.
    fn renew(&mut self, common: &mut Common, purpose: Purpose, added_bytes: u64) {
        self.lacked_room = !self.has_room(common, purpose, added_bytes);
        if self.lacked_room {
            common.drop_image();
            // The image stays if nothing else can rebuild the machine, and is then as old and as small as before.
            if latest(common).is_some() {
                return;
            }
        }

        self.size_bytes = common.memory_bytes();
        self.replay_time = Duration::ZERO;
        if self.lacked_room {
            return;
        }
        let Some(runner) = &mut common.runner else { return };

        let start = thread_cpu_time();
        runner.renew_image();
        #[cfg(test)]
        if self.are_disabled {
            runner.drop_image();
        }
        self.copy_time = thread_cpu_time().saturating_sub(start);
        self.is_unsupported = runner.image().is_none();
        tracing::debug!(entry = %runner.applied(), took = ?self.copy_time, self.is_unsupported, "renewed the image");
    }
}

fn latest(common: &Common) -> Option<&Arc<Image>> {
    common.runner.as_ref().and_then(Runner::image)
}

fn is_reusable(image: &Arc<Image>) -> bool {
    Arc::strong_count(image) == 1
}
