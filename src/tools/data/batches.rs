//! Sends the items of a file in batches.
//!
//! A row can need a unique key that a later line will free. Such rows are deferred, and written together at the end.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use twox_hash::XxHash3_128;

use super::items::Mistake;
use crate::client::MembershipError;
use crate::description::Description;
use crate::protocol::{DataItem, ImportItem, Imported, MAX_IMPORT_BYTES, MAX_LISTED_SKIPS, SkipCause, Skipped};

/// Maximum number of items in one entry of the log, during which other calls wait.
const MAX_BATCH_ITEMS: usize = MAX_LISTED_SKIPS;

/// Batches begin small, because conversions and computed indexes can take long.
const FIRST_BATCH_ITEMS: usize = 32;

/// Batches shrink if they take longer than this, and grow if they take less than half.
const BATCH_TIME: Duration = Duration::from_secs(1);

/// Maximum size of a batch of several items, in bytes.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// How many keys of a file are remembered with their lines.
pub(super) const MAX_REMEMBERED_KEYS: usize = 100_000;

/// How many skipped items are named.
const MAX_NAMED_SKIPS: usize = 100;

/// An item with the number of its line.
type Line = (u64, ImportItem);

/// The last lines of the first keys of a file, by their hashes.
#[derive(Default)]
pub(crate) struct KeyLines(HashMap<u128, u64>);

/// Why an import has stopped.
#[derive(Debug)]
pub(crate) enum Stop {
    Refused(Mistake),
    /// The batch that begins at this line has failed, or its outcome is unknown.
    Failed(u64, Box<MembershipError>),
}

#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) imported: u64,
    pub(crate) made_permanent: u64,
    pub(crate) skipped: u64,
    /// The first of the skipped items.
    pub(crate) skips: Vec<Mistake>,
    /// The deferred items that were not written.
    pub(crate) abandoned: usize,
}

pub(crate) struct Batches<'a, W> {
    description: &'a Description,
    keys: KeyLines,
    /// Imports items atomically.
    write: W,
    batch: Vec<Line>,
    batch_bytes: usize,
    max_items: usize,
    deferred: Vec<Line>,
    deferred_keys: HashSet<u128>,
    deferred_bytes: usize,
    totals: Totals,
}

impl KeyLines {
    /// Returns an earlier line with the same key.
    pub(super) fn add(&mut self, line: u64, item: &DataItem) -> Option<u64> {
        let hash = hash_of(item);
        if self.is_full() && !self.0.contains_key(&hash) { None } else { self.0.insert(hash, line) }
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= MAX_REMEMBERED_KEYS
    }
}

impl<'a, W: AsyncFnMut(&[ImportItem]) -> Result<Imported, MembershipError>> Batches<'a, W> {
    pub(crate) fn new(description: &'a Description, keys: KeyLines, write: W) -> Self {
        Self {
            description,
            keys,
            write,
            batch: Vec::new(),
            batch_bytes: 0,
            max_items: FIRST_BATCH_ITEMS,
            deferred: Vec::new(),
            deferred_keys: HashSet::new(),
            deferred_bytes: 0,
            totals: Totals::default(),
        }
    }

    /// Imports all items, or those before the first that is refused.
    pub(crate) async fn import(
        mut self,
        lines: impl Iterator<Item = Result<Line, Mistake>>,
    ) -> (Totals, Result<(), Stop>) {
        let result = self.send_all(lines).await;
        (Totals { abandoned: self.deferred.len(), ..self.totals }, result)
    }

    async fn send_all(&mut self, lines: impl Iterator<Item = Result<Line, Mistake>>) -> Result<(), Stop> {
        for line in lines {
            let has_room = |(_, item): &Line| self.batch_bytes + item.size_bytes() <= MAX_BATCH_BYTES;
            if self.batch.len() >= self.max_items || !line.as_ref().is_ok_and(has_room) {
                self.send_batch().await?;
            }
            let line = line.map_err(Stop::Refused)?;
            self.batch_bytes += line.1.size_bytes();
            self.batch.push(line);
        }
        self.send_batch().await?;
        self.send_deferred().await
    }

    async fn send_batch(&mut self) -> Result<(), Stop> {
        let mut rest = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let mut result = Ok(());
        loop {
            // All lines of a key are deferred together, so that the last one wins.
            let deferred: Vec<_> =
                rest.extract_if(.., |(_, it)| self.deferred_keys.contains(&hash_of(&it.item))).collect();
            deferred.into_iter().try_for_each(|line| self.defer(line))?;
            let count = rest.len().min(self.max_items);
            let Some(&(first, _)) = rest.first() else { return result };

            let (position, reason) = match self.send(&rest[..count]).await? {
                Imported::Done { skipped, made_permanent, .. } => {
                    self.totals.imported += (count - skipped.len()) as u64;
                    self.totals.made_permanent += made_permanent;
                    for Skipped { item, cause } in skipped {
                        let line = &rest[item as usize];
                        if self.may_resolve(&cause, first) {
                            self.defer(line.clone())?;
                        } else {
                            self.totals.skipped += 1;
                            self.name_skip(line, &cause);
                        }
                    }
                    rest.drain(..count);
                    continue;
                }
                Imported::Conflicts(conflicts) => match conflicts.iter().find(|it| !self.may_resolve(&it.cause, first))
                {
                    Some(Skipped { item, cause }) => (*item as usize, self.description.explain(cause)),
                    None => {
                        self.deferred_keys.extend(conflicts.iter().map(|it| hash_of(&rest[it.item as usize].1.item)));
                        continue;
                    }
                },
                // Fewer items might fit.
                Imported::Refused { item: None, .. } if count > 1 => {
                    self.max_items = count / 2;
                    continue;
                }
                Imported::Refused { item, reason } => (item.unwrap_or(0) as usize, reason),
                Imported::Staged => unreachable!("the client sends all parts"),
            };
            result = Err(Stop::Refused(Mistake { line: rest[position].0, reason }));
            rest.truncate(position);
        }
    }

    async fn send_deferred(&mut self) -> Result<(), Stop> {
        if self.deferred.is_empty() {
            return Ok(());
        }
        self.deferred.sort_by_key(|(line, _)| *line);
        let lines = self.deferred.clone();
        let (position, reason) = match self.send(&lines).await? {
            Imported::Done { skipped_count, skipped, made_permanent } => {
                self.deferred.clear();
                self.totals.imported += (lines.len() as u64).saturating_sub(skipped_count);
                self.totals.made_permanent += made_permanent;
                self.totals.skipped += skipped_count;
                skipped.iter().for_each(|it| self.name_skip(&lines[it.item as usize], &it.cause));
                return Ok(());
            }
            Imported::Conflicts(conflicts) => {
                // Most only wait for another deferred row.
                let is_cause = |it: &&Skipped| match &it.cause {
                    SkipCause::Taken { other, .. } => !self.deferred_keys.contains(&XxHash3_128::oneshot(other)),
                    _ => true,
                };
                let Skipped { item, cause } = conflicts.iter().find(is_cause).unwrap_or(&conflicts[0]);
                (*item, self.description.explain(cause))
            }
            Imported::Refused { item, reason } => (item.unwrap_or(0), reason),
            Imported::Staged => unreachable!("the client sends all parts"),
        };
        Err(Stop::Refused(Mistake { line: lines[position as usize].0, reason }))
    }

    async fn send(&mut self, lines: &[Line]) -> Result<Imported, Stop> {
        let items: Vec<_> = lines.iter().map(|(_, item)| item.clone()).collect();
        let began = Instant::now();
        let imported = (self.write)(&items).await.map_err(|error| Stop::Failed(lines[0].0, Box::new(error)))?;
        if began.elapsed() > BATCH_TIME {
            // A slow network is no reason for tiny batches.
            self.max_items = (items.len() / 2).max(FIRST_BATCH_ITEMS).min(self.max_items);
        } else if began.elapsed() < BATCH_TIME / 2 {
            self.max_items = (2 * items.len()).clamp(self.max_items, MAX_BATCH_ITEMS);
        }
        Ok(imported)
    }

    /// Whether the row that is in the way might yet be replaced, by a deferred line or by one from `first` on.
    fn may_resolve(&self, cause: &SkipCause, first: u64) -> bool {
        let SkipCause::Taken { other, .. } = cause else { return false };
        let hash = XxHash3_128::oneshot(other);
        self.deferred_keys.contains(&hash) || self.keys.0.get(&hash).map_or(self.keys.is_full(), |line| *line >= first)
    }

    fn defer(&mut self, (line, item): Line) -> Result<(), Stop> {
        self.deferred_bytes += item.size_bytes();
        if self.deferred_bytes > MAX_IMPORT_BYTES {
            let reason = format!(
                "more than {} MiB of rows need unique keys that other rows still have: import into an empty table",
                MAX_IMPORT_BYTES >> 20
            );
            return Err(Stop::Refused(Mistake { line, reason }));
        }
        self.deferred_keys.insert(hash_of(&item.item));
        self.deferred.push((line, item));
        Ok(())
    }

    fn name_skip(&mut self, (line, ImportItem { item, .. }): &Line, cause: &SkipCause) {
        if self.totals.skips.len() >= MAX_NAMED_SKIPS {
            return;
        }
        let name = match item {
            DataItem::Key { key, .. } => match self.description.table_of(key) {
                Some((table, key)) => format!("the row {} of {}", table.show_key(key), table.name),
                None => "the key".to_owned(),
            },
            DataItem::Timer { name, .. } => format!("the timer {}", name.escape_debug()),
        };
        let reason = format!("{name} is left out, because {}", self.description.explain(cause));
        self.totals.skips.push(Mistake { line: *line, reason });
    }
}

pub(super) fn hash_of(item: &DataItem) -> u128 {
    match item {
        DataItem::Key { key, .. } => XxHash3_128::oneshot(key),
        // It differs from that of a key with the same bytes.
        DataItem::Timer { name, .. } => !XxHash3_128::oneshot(name.as_bytes()),
    }
}
