//! The history of a store: how often it was opened, with a token for each opening.

use serde::{Deserialize, Serialize};

/// Maximum number of openings in a history. A node that has missed more than this cannot compare histories, and accepts
/// the new one.
pub(super) const MAX_OPENINGS: usize = 64;

/// The random ID of a store. It changes when a rollback is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreId(pub u128);

/// One opening of a store: a random token, and a proof that the store with the right secret created it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Opening {
    pub(super) random: u64,
    pub(super) proof: u64,
}

/// An opening that another node has seen. When it is sent back to its store, it shows whether that store was rolled
/// back. Only the store itself can create one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenOpening {
    /// The number of the opening, counted from 1.
    pub(super) number: u64,
    pub(super) opening: Opening,
}

/// The openings of a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub(super) store: StoreId,
    /// The directory was in use before histories existed.
    pub(super) is_adopted: bool,
    /// The number of openings so far.
    pub(super) count: u64,
    /// The latest openings, the newest at the end.
    pub(super) last: Vec<Opening>,
}

impl History {
    pub(super) fn begin(store: StoreId, is_adopted: bool) -> Self {
        Self { store, is_adopted, count: 0, last: Vec::new() }
    }

    pub(super) fn open(&mut self, opening: Opening) {
        self.count += 1;
        if self.last.len() >= MAX_OPENINGS {
            self.last.remove(0);
        }
        self.last.push(opening);
    }

    /// The store that this history belongs to.
    #[must_use]
    pub fn store(&self) -> StoreId {
        self.store
    }

    /// Whether the history is well-formed. It comes from another node, so it cannot be trusted.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        (1..=MAX_OPENINGS).contains(&self.last.len()) && self.count >= self.last.len() as u64
    }

    /// The newest opening.
    pub(super) fn newest(&self) -> Option<SeenOpening> {
        self.last.last().map(|opening| SeenOpening { number: self.count, opening: *opening })
    }

    /// The first remembered opening that a copy of the store lacks.
    pub(super) fn first_missing_in(&self, copy: &Self) -> Option<SeenOpening> {
        let first = self.count.saturating_sub(self.last.len() as u64) + 1;
        let mut openings = (first..).zip(&self.last).map(|(number, opening)| SeenOpening { number, opening: *opening });
        openings.find(|opening| !copy.covers(*opening))
    }

    /// Whether the history contains an opening, or may have contained it before its earliest remembered one.
    pub(super) fn covers(&self, seen: SeenOpening) -> bool {
        let Some(back) = self.count.checked_sub(seen.number) else { return false };
        let back = usize::try_from(back).unwrap_or(usize::MAX);
        self.last.iter().rev().nth(back).is_none_or(|opening| *opening == seen.opening)
    }
}
