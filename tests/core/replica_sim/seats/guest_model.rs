//! The model of the lists of guests, their indexes, and the imports and preparations that touch them.

use std::collections::{BTreeMap, BTreeSet};

use zraft::feature_level::FeatureLevel;
use zraft::machine::{Caller, MachineView};
use zraft::protocol::{Condition, DataItem, DataWritten, ImportBatch, ImportItem, Imported, UpgradeTarget};
use zraft::raft::Entry;
use zraft::service::limits::PREPARATION_LEASE_MS;
use zraft::types::Term;

use super::guests::{self, FIRST_DESCRIBED, FIRST_NAMED, Guest, GuestIndex, Place, TABLES};
use super::{answer, call};

type Rows = BTreeMap<Place, Guest>;

#[derive(Default)]
pub struct GuestModel {
    version: u64,
    rows: Rows,
    last_id: u64,
    /// The first part of an import, with the term of its entry.
    staged: Option<(Term, Vec<ImportItem>)>,
    preparation: Option<Preparation>,
    /// Events for the simulation to count.
    pub events: Vec<&'static str>,
}

struct Preparation {
    target: UpgradeTarget,
    /// The term and the time of its latest piece.
    term: Term,
    time_ms: u64,
    has_changed_leader: bool,
    /// The tables that it has completed.
    done: BTreeSet<String>,
}

impl GuestModel {
    /// Runs the command `register`. Returns false if it must be refused as a duplicate.
    pub fn register(&mut self, number: u64, team: u8) -> bool {
        let mut rows = self.rows.clone();
        match guests::registration(number) {
            (place, Some(badge)) => rows.insert(place, Guest { badge, team, has_photo: guests::has_photo(number) }),
            (place, None) => rows.remove(&place),
        };
        if has_duplicate(&rows, self.version) {
            self.events.push("index: a call is refused as a duplicate");
            return false;
        }
        self.events.extend(self.preparation.as_ref().map(|_| "preparation: a call writes meanwhile"));
        self.rows = rows;
        true
    }

    pub fn next_id(&mut self, entry: &Entry) -> u64 {
        self.events.extend((self.last_id > entry.index.0).then_some("import: IDs continue above it"));
        self.last_id = self.last_id.max(entry.index.0) + 1;
        self.last_id
    }

    /// Checks an import by a client of the previous version.
    pub fn import(&mut self, items: &[DataItem], level: FeatureLevel, written: &DataWritten) {
        let items: Vec<_> = items.iter().map(|item| ImportItem::new(item.clone(), Condition::Always)).collect();
        assert_eq!(*written == DataWritten::Done, self.write(&items, level).is_some(), "{written:?} for {items:?}");
    }

    pub fn import_batch(
        &mut self,
        entry: &Entry,
        ImportBatch { mut items, last_id, part, migration }: ImportBatch,
        imported: &Imported,
    ) {
        if migration.is_some_and(|name| name != guests::last_migration(self.version)) {
            self.staged.take_if(|_| part.is_some());
            self.events.push("import: overtaken by a migration");
            return assert!(matches!(imported, Imported::Refused { .. }), "rows miss a migration: {imported:?}");
        }
        if let Some(part) = part.filter(|_| self.version >= FIRST_DESCRIBED) {
            if !part.is_last {
                self.staged = Some((entry.term, items));
                return assert_eq!(*imported, Imported::Staged);
            }
            let Some((term, first)) = self.staged.take() else {
                return assert!(matches!(imported, Imported::Refused { .. }), "half an import comes to {imported:?}");
            };
            self.events.extend((term != entry.term).then_some("import: completed by a new leader"));
            items = [first, items].concat();
        }

        let skipped = if let Imported::Done { skipped_count, .. } = imported { Some(*skipped_count) } else { None };
        assert_eq!(skipped, self.write(&items, FeatureLevel::CHECKED_IMPORTS), "{imported:?} for {items:?}");
        if skipped.is_some() {
            self.last_id = self.last_id.max(last_id);
        }
    }

    /// Returns the number of skipped items, or `None` if the import is refused.
    fn write(&mut self, items: &[ImportItem], level: FeatureLevel) -> Option<u64> {
        let Some((rows, skipped)) = self.rows_after(items, level) else {
            self.events.push("import: refused");
            return None;
        };
        self.events.push(if skipped > 0 { "import: keeps a newer row" } else { "import: done" });
        self.events.extend(self.preparation.as_ref().map(|_| "preparation: an import writes meanwhile"));
        self.rows = rows;
        Some(skipped)
    }

    /// The items of one table have different keys, and the same condition.
    fn rows_after(&self, items: &[ImportItem], level: FeatureLevel) -> Option<(Rows, u64)> {
        let mut rows = self.rows.clone();
        let mut skipped = 0;
        for ImportItem { item, condition, .. } in items {
            let DataItem::Key { key, value, .. } = item else { panic!("{item:?}") };
            let place = guests::place_of(key);
            let guest = Guest::decode(value)?;
            if *condition == Condition::Absent
                && let Some(current) = rows.get(&place)
            {
                skipped += u64::from(*current != guest);
                continue;
            }

            rows.insert(place, guest);
            if *condition == Condition::Absent && has_duplicate(&rows, self.version) {
                rows.remove(&place);
                skipped += 1;
            } else if level < FeatureLevel::CHECKED_IMPORTS && has_duplicate(&rows, self.version) {
                return None;
            }
        }
        (self.version >= FIRST_DESCRIBED && !has_duplicate(&rows, self.version)).then_some((rows, skipped))
    }

    pub fn has_staged(&self) -> bool {
        self.staged.is_some()
    }

    /// Checks a piece of a preparation: it continues where the last one stopped, whoever leads.
    pub fn prepare(&mut self, entry: &Entry, target: &UpgradeTarget, level: FeatureLevel, written: &DataWritten) {
        if let DataWritten::Refused { reason, .. } = written {
            // A later version has overtaken this one.
            if self.version > FIRST_NAMED && reason.contains("--drop migration/") {
                return;
            }
            // Older levels take an upgrade's own table for that of another once it is empty.
            let is_mistaken =
                level < FeatureLevel::EMPTIED_TABLES && !TABLES.iter().all(|name| has_rows(&self.rows, name));
            let is_leased = |it: &Preparation| {
                (it.target != *target || is_mistaken) && entry.time_ms < it.time_ms + PREPARATION_LEASE_MS
            };
            let is_expected = self.preparation.as_ref().is_some_and(is_leased);
            assert!(is_expected, "entry {} is refused at level {level}, with {:?}: {reason}", entry.index, self.rows);
            return self.events.push("preparation: waits for another");
        }

        if self.preparation.take_if(|it| it.target != *target).is_some() {
            self.events.push("preparation: displaced");
        }
        let preparation = self.preparation.get_or_insert_with(|| Preparation {
            target: target.clone(),
            term: entry.term,
            time_ms: entry.time_ms,
            has_changed_leader: false,
            done: BTreeSet::new(),
        });
        if let DataWritten::Preparing { table, rows } = written {
            assert!(!preparation.done.contains(table) || *rows > 0, "entry {} prepares {table} again", entry.index);
            if *rows == 0 {
                preparation.done.insert(table.clone());
            } else {
                preparation.done.remove(table);
                self.events.push("preparation: stops within a table");
            }
            if preparation.term != entry.term {
                preparation.has_changed_leader = true;
                self.events.push("preparation: continued by a new leader");
            }
        }
        // An empty table needs no preparation, so it starts again once it has rows.
        preparation.done.retain(|name| has_rows(&self.rows, name));
        preparation.term = entry.term;
        preparation.time_ms = entry.time_ms;
    }

    /// Returns whether the rows fit the indexes of a version, and that version keeps the description and the migrations.
    pub fn allows(&self, version: u64) -> bool {
        let keeps_migrations = version >= self.version || self.version <= FIRST_NAMED;
        !has_duplicate(&self.rows, version)
            && keeps_migrations
            && (version >= FIRST_DESCRIBED || self.version < FIRST_DESCRIBED)
    }

    pub fn upgraded(&mut self, version: u64) {
        assert!(self.allows(version), "version {version} takes over {:?}", self.rows);
        self.version = version;
        self.events.extend((version > FIRST_NAMED).then_some("upgrade: named migrations"));
        if version >= FIRST_DESCRIBED {
            self.events.push(match self.preparation.take().filter(|it| it.target == guests::target(version)) {
                Some(Preparation { has_changed_leader: true, .. }) => "index: prepared by several leaders",
                Some(_) => "index: prepared",
                None => "index: built at the switch",
            });
        }
    }

    /// Returns the rows of a table by their keys.
    pub fn rows_of(&self, table: usize) -> BTreeMap<u8, Guest> {
        self.rows.range((table, 0)..(table + 1, 0)).map(|((_, key), guest)| (*key, *guest)).collect()
    }

    pub fn is_preparing(&self) -> bool {
        self.preparation.is_some()
    }

    /// Compares each table and its index with the machine's.
    pub fn check(&self, view: &MachineView) {
        let mut expected = Vec::new();
        for table in 0..TABLES.len() {
            let rows = || self.rows.range((table, 0)..(table + 1, 0));
            expected.extend(rows().flat_map(|((_, key), guest)| [*key, guest.badge, guest.team]));
            if let Some(index) = GuestIndex::of(self.version, table) {
                let entries = rows().map(|((_, key), guest)| [index.key(*guest), *key, guest.badge, guest.team]);
                expected.extend(entries.collect::<BTreeSet<_>>().into_iter().flatten());
            }
        }
        let reply = view.query(&Caller::default(), &call("list", &[])).expect("no query dies").reply;
        assert_eq!(answer(&reply.expect("no query is refused"))[..], expected, "the guests at {}", view.applied());
    }
}

fn has_rows(rows: &Rows, name: &str) -> bool {
    rows.keys().any(|(table, _)| TABLES[*table] == name)
}

fn has_duplicate(rows: &Rows, version: u64) -> bool {
    let mut seen = BTreeSet::new();
    let is_unique = |table| GuestIndex::of(version, table) == Some(GuestIndex::UniqueBadge);
    rows.iter().any(|((table, _), guest)| is_unique(*table) && !seen.insert((table, guest.badge)))
}
