//! Ranges in which the layers below the top one are known to have no key.
//!
//! A write must learn whether its key exists, to count the size of the state. For a new key that takes a search in
//! every layer and in the database. But most new keys are appended to a table, and so fall into the same gap between
//! existing keys as the previous one.

use std::collections::VecDeque;

use crate::service::state::ranges::Span;

/// Maximum number of gaps, and so of the tables that benefit. Each costs every lookup a comparison or two.
const MAX_GAPS: usize = 8;

/// One in this many new keys outside the known gaps has its gap looked up. That costs a few searches, which are wasted
/// if the keys are random. It is a prime, so that calls that append to several tables get a gap for each.
/// Unit tests write few keys.
pub(in crate::service) const SAMPLE_INTERVAL: u32 = if cfg!(test) { 3 } else { 61 };

/// The most recently found gaps.
#[derive(Clone, Default)]
pub(in crate::service) struct Gaps(VecDeque<Span>);

impl Gaps {
    pub(in crate::service) fn contain(&self, key: &[u8]) -> bool {
        self.0.iter().any(|(start, end)| (&start[..]..&end[..]).contains(&key))
    }

    pub(in crate::service) fn add(&mut self, gap: Span) {
        self.0.truncate(MAX_GAPS - 1);
        self.0.push_front(gap);
    }
}
