//! The moments that an archive covers, going by the names of its objects.

use super::error::unless_lost;
use super::names::{BaseName, Place, SegmentName};
use super::objects::EVERYWHERE;
use super::{Archive, ArchiveError};
use crate::types::{Digest, Index};

/// A listing of an archive's bases and segments. Both lists are in order, and have each object's size in bytes.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The bases.
    pub bases: Vec<(BaseName, u64)>,
    /// The segments.
    pub segments: Vec<(SegmentName, u64)>,
    /// The segment that the head names, unless the head is missing or damaged.
    pub head: Option<SegmentName>,
    /// Whether the archive has earlier bases, which were left out with their segments.
    pub is_partial: bool,
}

/// Consecutive entries of a timeline, at each of which the cluster can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// Its bases, in order. It begins with the first.
    pub bases: Vec<BaseName>,
    /// Its last entry.
    pub last: Index,
    /// The time of that entry.
    pub last_time_ms: u64,
}

impl Window {
    /// The base with which it begins.
    #[must_use]
    pub fn first(&self) -> BaseName {
        self.bases[0]
    }
}

impl Catalog {
    /// Lists an archive.
    ///
    /// # Errors
    /// [`ArchiveError`] if the target cannot be listed.
    pub fn read(archive: &Archive) -> Result<Self, ArchiveError> {
        Self::read_from(archive, &|_| false)
    }

    /// Lists an archive from the last base that `is_early_enough` if that is sealed, or else all of it. The segments of
    /// a week take hundreds of requests to list. Each timeline keeps its end.
    ///
    /// # Errors
    /// [`ArchiveError`] if the target fails.
    pub fn read_from(archive: &Archive, is_early_enough: &dyn Fn(&BaseName) -> bool) -> Result<Self, ArchiveError> {
        // In this order, what a leader adds meanwhile looks neither like a loss nor like a gap.
        let head = unless_lost(archive.head())?;
        let bases = archive.list::<BaseName>(EVERYWHERE)?;

        let is_start =
            |(base, _): &(BaseName, u64)| base.place.timeline == bases[0].0.place.timeline && is_early_enough(base);
        if let Some(start @ 1..) = bases.iter().rposition(is_start) {
            let (first, _) = bases[start];
            let segments = archive.list(first.place..EVERYWHERE.end)?;
            let partial = Self { head, bases: bases[start..].to_vec(), segments, is_partial: true };
            if partial.seal_of(archive, &first)?.is_some() {
                return Ok(partial);
            }
        }
        Ok(Self { head, bases, segments: archive.list(EVERYWHERE)?, is_partial: false })
    }

    /// The last entry that was archived, even if its segment is lost.
    #[must_use]
    pub fn end(&self) -> Option<Place> {
        self.segments.last().map(|(name, _)| name.last).max(self.head.map(|head| head.last))
    }

    /// The windows, oldest first.
    #[must_use]
    pub fn windows(&self) -> Vec<Window> {
        let mut windows: Vec<Window> = Vec::new();
        for (base, _) in &self.bases {
            let Place { timeline, index } = base.place;
            match windows.last_mut().filter(|last| last.first().place.timeline == timeline && index <= last.last) {
                Some(window) => window.bases.push(*base),
                None => {
                    let end = self.segments_after(base.place).last().map(|(name, _)| (name.last.index, name.time_ms));
                    let (last, last_time_ms) = end.unwrap_or((index, base.time_ms));
                    windows.push(Window { bases: vec![*base], last, last_time_ms });
                }
            }
        }
        windows
    }

    /// Finds the SHA-256 by which a segment vouches for a base. That is one without entries, soon after the base.
    ///
    /// # Errors
    /// [`ArchiveError`] if the target fails.
    pub fn seal_of(&self, archive: &Archive, base: &BaseName) -> Result<Option<Digest>, ArchiveError> {
        const MAX_TRIED_SEGMENTS: usize = 16;
        let later = &self.segments[self.segments.partition_point(|(name, _)| name.last < base.place)..];
        // Operators can ask an idle cluster for any number of bases, whose seals are all at the same place.
        let max_tried = MAX_TRIED_SEGMENTS + self.bases.iter().filter(|(other, _)| other.place == base.place).count();
        for (name, _) in later.iter().filter(|(name, _)| name.after == name.last.index).take(max_tried) {
            let sealed = unless_lost(archive.segment(name))?.and_then(|segment| segment.header.base);
            if let Some(sealed) = sealed.filter(|sealed| sealed.name == *base) {
                return Ok(Some(sealed.digest));
            }
        }
        Ok(None)
    }

    /// The segments that have the entries after a place, up to the first gap. Each ends later than the one before.
    #[must_use]
    pub fn segments_after(&self, place: Place) -> Vec<(SegmentName, u64)> {
        let later = &self.segments[self.segments.partition_point(|(name, _)| name.last <= place)..];
        let (mut found, mut reached) = (Vec::new(), place.index);
        // A segment beyond a gap does not end the search: a longer one can follow it and close the gap.
        for (name, size_bytes) in later.iter().take_while(|(name, _)| name.last.timeline == place.timeline) {
            if name.after <= reached && reached < name.last.index {
                reached = name.last.index;
                found.push((*name, *size_bytes));
            }
        }
        found
    }
}
