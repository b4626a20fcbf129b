//! The scrub reads every used page of each service's state from the disk, to find damage that no call runs into.
//!
//! It walks the Merkle tree in the file ([`page_format`]) and does not open the database. So it also checks states that
//! are unloaded, and pages that are served from a cache. It evicts nothing from a cache, and pins no pages.
//!
//! Commits continue during a scrub. Each step starts at the current header and resumes after the last checked key. redb
//! overwrites a page only after the header has stopped referring to it, so a mismatch is damage if the header is
//! unchanged afterwards. Otherwise, the step is retried.
//!
//! The checksums and the order of the rows are verified too, because an earlier release might have copied a damaged
//! page and thereby given it a valid page checksum.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::database::ENTRIES_NAME;
use super::open::OpenStates;
use super::request_ids::REQUEST_IDS_NAME;
use super::sealed::unseal;
use crate::store::StoreError;
use crate::store::disk::direct_io::UncachedReader;
use crate::store::disk::page_format::{self, HEADER_BYTES, Page, PageRef};
use crate::types::Incarnation;

/// A step ends with the first leaf after it has read this many bytes.
const STEP_BYTES: u64 = 256 << 10;

/// The tables that may be large, in the order in which they are checked. Their rows have checksums.
const ROW_TABLES: [&str; 2] = [ENTRIES_NAME, REQUEST_IDS_NAME];

/// How far a state has been checked: an index into [`ROW_TABLES`], and the last checked key in that table.
type Progress = (usize, Vec<u8>);

/// One pass over the states of all services on a node. The states take turns, so a large one does not delay the others.
#[derive(Debug)]
pub(in crate::store) struct StateScrub {
    states: Arc<OpenStates>,
    /// The remaining peers, each with its progress.
    pending: VecDeque<(Incarnation, Option<Progress>)>,
}

impl StateScrub {
    pub(in crate::store) fn begin(states: &Arc<OpenStates>) -> Result<Self, StoreError> {
        let pending = states.peers()?.into_iter().map(|peer| (peer, None)).collect();
        Ok(Self { states: Arc::clone(states), pending })
    }

    /// Checks the next part of a state. Returns the number of bytes read, or `None` at the end of the pass.
    pub(in crate::store) fn step(&mut self) -> Option<u64> {
        let (peer, checked) = self.pending.pop_front()?;
        // Nothing would ever remove the mark of a peer that has been removed.
        if matches!(self.states.exists(peer), Ok(false)) {
            return Some(0);
        }

        let path = self.states.path(peer);
        // Take the mark before opening the file, so that damage is never attributed to a replacement file.
        let mark = self.states.damage_mark(peer);
        let Ok(file) = UncachedReader::open(&path) else { return Some(0) };

        let mut walk = Walk { file, read_bytes: 0 };
        let header = walk.header();
        match header.clone().and_then(|header| walk.run(&header, checked.as_ref())) {
            Ok(None) => {}
            Ok(Some(progress)) => self.pending.push_back((peer, Some(progress))),
            Err(reason) if has_header(&path, &header) => {
                let _ = mark.note::<()>(Err(StoreError::corrupt(&path, reason)));
            }
            Err(_) => self.pending.push_back((peer, checked)),
        }
        Some(walk.read_bytes)
    }
}

type Header = [u8; HEADER_BYTES];

/// Whether reading the header of the file at `path` still has this result.
fn has_header(path: &Path, header: &Result<Header, String>) -> bool {
    UncachedReader::open(path).is_ok_and(|file| Walk { file, read_bytes: 0 }.header() == *header)
}

/// One scrub step in one file. Its errors describe the damage.
struct Walk {
    file: UncachedReader,
    read_bytes: u64,
}

/// The allowed key range of a page: an exclusive lower bound and an inclusive upper bound.
type Bounds<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

impl Walk {
    /// Resumes after the keys that earlier steps checked. Returns the new progress, or `None` at the end. The first
    /// step also checks the small tables.
    fn run(&mut self, header: &Header, checked: Option<&Progress>) -> Result<Option<Progress>, String> {
        // A commit may have moved the tables, so each step finds their roots anew.
        let mut roots = [None; ROW_TABLES.len()];
        let mut pending = page_format::catalogs(header)?;
        while let Some(next) = pending.pop() {
            let bytes = self.read(next.offset, next.size_bytes)?;
            let page = verified(&bytes, &next)?;
            let invalid = || page_format::mismatch(next.offset);
            let tables = page.tables().ok_or_else(invalid)?;
            if tables.is_empty() {
                pending.extend(page.children().ok_or_else(invalid)?);
            }
            for (name, root) in tables {
                if let Some(table) = ROW_TABLES.iter().position(|table| table.as_bytes() == name) {
                    roots[table] = Some(root);
                } else if checked.is_none() {
                    pending.push(root);
                }
            }
        }

        for (table, root) in roots.iter().enumerate().skip(checked.map_or(0, |(table, _)| *table)) {
            let checked = checked.filter(|(checked, _)| *checked == table).map(|(_, key)| &key[..]);
            if let Some(root) = root
                && let Some(key) = self.rows(root, (None, None), checked)?
            {
                return Ok(Some((table, key)));
            }
        }
        Ok(None)
    }

    /// Checks the rows after the key `checked`. Returns the last checked key, or `None` if all rows are checked.
    fn rows(&mut self, at: &PageRef, bounds: Bounds<'_>, checked: Option<&[u8]>) -> Result<Option<Vec<u8>>, String> {
        let bytes = self.read(at.offset, at.size_bytes)?;
        let page = verified(&bytes, at)?;
        let invalid = || format!("the page at byte {} has a damaged entry", at.offset);
        let keys = page.keys().filter(|keys| are_in_order(keys, bounds)).ok_or_else(invalid)?;
        let children = page.children().ok_or_else(invalid)?;

        if children.is_empty() {
            let is_intact = |(index, key)| page.value(index).and_then(|sealed| unseal(key, sealed)).is_some();
            return if keys.into_iter().enumerate().all(is_intact) { Ok(None) } else { Err(invalid()) };
        }

        // The last child has no key of its own, so it is never skipped, and a step cannot end after it.
        for (index, child) in children.iter().enumerate() {
            let last = keys.get(index).copied();
            if last.is_some() && last <= checked {
                continue;
            }
            let before = index.checked_sub(1).map(|before| keys[before]);
            if let Some(key) = self.rows(child, (before.or(bounds.0), last.or(bounds.1)), checked)? {
                return Ok(Some(key));
            }
            if let Some(last) = last.filter(|_| self.read_bytes >= STEP_BYTES) {
                return Ok(Some(last.to_vec()));
            }
        }
        Ok(None)
    }

    fn header(&mut self) -> Result<Header, String> {
        let page = self.read(0, page_format::PAGE_BYTES)?;
        Ok(*page.first_chunk().expect("the header is smaller than a page"))
    }

    fn read(&mut self, offset: u64, size_bytes: u64) -> Result<Vec<u8>, String> {
        let bytes = self.file.read(offset, size_bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => "it is cut short".to_owned(),
            _ => format!("the page at byte {offset} cannot be read: {error}"),
        })?;
        self.read_bytes += size_bytes;
        Ok(bytes)
    }
}

fn verified<'a>(bytes: &'a [u8], at: &PageRef) -> Result<Page<'a>, String> {
    let page = Page::parse(bytes, at.layout).filter(|page| page.checksum() == at.checksum);
    page.ok_or_else(|| page_format::mismatch(at.offset))
}

fn are_in_order(keys: &[&[u8]], (after, up_to): Bounds<'_>) -> bool {
    after.iter().chain(keys).is_sorted_by(|left, right| left < right)
        && up_to.is_none_or(|up_to| keys.last().is_none_or(|last| *last <= up_to))
}
