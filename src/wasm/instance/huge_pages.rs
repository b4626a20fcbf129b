//! Moves the memory of a busy instance into huge pages, since commands on a large state otherwise spend much of their
//! time on translating addresses.
//!
//! A memory grows in steps that are too small for the kernel to give it huge pages at once. Moving one takes as long as
//! hundreds of small commands, and makes all of it resident, so an instance earns each by its commands.

use super::Instance;
use super::hooks::Hooks;
use crate::sys::mapping::{HUGE_PAGE_BYTES, collapse_huge_page};

const COMMANDS_PER_PAGE: u32 = 1024;

/// The CPU caches the addresses of a smaller memory anyway.
const MIN_MEMORY_BYTES: u64 = 4 * HUGE_PAGE_BYTES as u64;

/// How far an instance has come.
pub(super) struct HugePages {
    commands: u32,
    /// The page to move next. `None` once the system has no more to give.
    next: Option<usize>,
}

impl Default for HugePages {
    fn default() -> Self {
        Self { commands: 0, next: Some(0) }
    }
}

impl Instance {
    /// Counts a command, and now and then moves one more page. The guest cannot notice that.
    #[inline]
    pub(super) fn earn_huge_page(&mut self) {
        self.huge_pages.commands += 1;
        if self.huge_pages.commands == COMMANDS_PER_PAGE {
            self.huge_pages.commands = 0;
            self.collapse_next_page();
        }
    }

    #[cold]
    fn collapse_next_page(&mut self) {
        let is_large = self.memory_bytes() >= MIN_MEMORY_BYTES;
        let (Some(images), Some(page), true) = (&self.factory.images, self.huge_pages.next, is_large) else { return };

        let mut hooks = Hooks::new(&mut self.store, self.component, &images.prefix);
        match hooks.memory() {
            Ok(memory) => self.huge_pages.next = collapse_huge_page(memory, page),
            Err(error) => {
                // The engine refuses further calls, and that must not pass for a guest's trap.
                tracing::error!("the engine has failed while an instance's memory was looked up: {error:#}");
                self.is_dead = true;
            }
        }
    }
}
