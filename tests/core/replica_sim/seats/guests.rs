//! The lists of guests: the tables that later versions of the service describe. Each version has other indexes.

use bytes::Bytes;
use rand::RngExt;
use serde_json::json;
use zraft::description::Description;
use zraft::machine::{Key, Seed};
use zraft::protocol::{DataItem, UpgradeTarget};
use zraft::service::limits::MAX_PIECE_BYTES;

use super::super::outside::FIRST_EMITTING;
use super::outside;

/// The versions from this one on have a description.
pub const FIRST_DESCRIBED: u64 = 1_000;
/// Each version after this one lists one more named migration.
pub const FIRST_NAMED: u64 = 2_000;
pub const TABLES: [&str; 2] = ["guests", "staff"];
/// The number of keys in each table.
const KEYS: u8 = 6;
/// The number of different badges. It is small, so that unique indexes see duplicates.
const BADGES: u8 = 12;
/// The size of a row up to its photo.
const HEAD_BYTES: usize = 17;

/// The position of a table in [`TABLES`], and a key in it.
pub type Place = (usize, u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guest {
    pub badge: u8,
    /// The claim `team` of the caller who wrote the row, or zero.
    pub team: u8,
    pub has_photo: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuestIndex {
    Badge,
    UniqueBadge,
    Team,
}

impl GuestIndex {
    /// Returns the index that a version has on a table.
    pub fn of(version: u64, table: usize) -> Option<Self> {
        let all = [Self::Badge, Self::Team, Self::UniqueBadge, Self::Team, Self::Badge];
        (version >= FIRST_DESCRIBED).then(|| all[(version as usize + table) % all.len()])
    }

    pub fn key(self, guest: Guest) -> u8 {
        if self == Self::Team { guest.team } else { guest.badge }
    }
}

impl Guest {
    /// Encodes the row. With a photo, it fills a piece of a preparation, which then stops within its table.
    pub fn encode(self) -> Bytes {
        let mut row = [b"\x01\x13\x14\x85badge", &[128 + self.badge][..], b"\x14\x84team", &[128 + self.team]].concat();
        if self.has_photo {
            row.extend(b"\x14\x85photo\x03\x11\x08");
            let photo_bytes = MAX_PIECE_BYTES - row.len() - 5;
            row.extend((photo_bytes as u32).to_le_bytes());
            row.extend_from_slice(&vec![0; photo_bytes]);
        }
        row.push(0);
        row.into()
    }

    pub fn decode(row: &[u8]) -> Option<Self> {
        let head = row.get(..HEAD_BYTES)?;
        Some(Self { badge: head[9] - 128, team: head[16] - 128, has_photo: row.len() > HEAD_BYTES + 1 })
    }
}

/// Returns the reply of `register`, which shows the ID, the seed and the claim that the call has seen.
pub fn receipt(id: u64, seed: Option<Seed>, team: u8) -> u64 {
    id << 16 | u64::from(seed.map_or(0, |seed| seed.expose()[0])) << 8 | u64::from(team)
}

/// Returns the name of a version's last migration, or the empty string.
pub fn last_migration(version: u64) -> String {
    if version > FIRST_NAMED { (version - 1).to_string() } else { String::new() }
}

pub fn index_name(table: usize) -> String {
    format!("{}.index", TABLES[table])
}

pub fn store_key((table, key): Place) -> Key {
    [TABLES[table].as_bytes(), &[0, key]].concat().into()
}

pub fn place_of(store_key: &[u8]) -> Place {
    let table = TABLES.iter().position(|name| store_key.starts_with(name.as_bytes()));
    (table.expect("a table"), store_key[store_key.len() - 1])
}

/// Returns the row that the command `register` with this number writes, and its badge. `None` deletes the row.
pub fn registration(number: u64) -> (Place, Option<u8>) {
    let [table, key, badge, deletes, ..] = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
    ((usize::from(table) % TABLES.len(), key % KEYS), (deletes % 4 > 0).then_some(badge % BADGES))
}

/// Returns whether that row has a photo. Few do, since they make snapshots slow.
pub fn has_photo(number: u64) -> bool {
    registration(number).0 == (0, 1)
}

/// Returns a few rows with different keys. Occasionally one is not of its table's type.
pub fn any_items(table: usize, rng: &mut impl RngExt) -> Vec<DataItem> {
    let first = rng.random_range(0..KEYS);
    let item = |key| {
        let guest = Guest { badge: rng.random_range(0..BADGES), team: rng.random_range(0..4), has_photo: false };
        let value = if rng.random_bool(0.05) { Bytes::from_static(b"\x01\x05") } else { guest.encode() };
        DataItem::Key { key: store_key((table, key)), value, lifetime: None }
    };
    (first..KEYS).take(3).map(item).collect()
}

/// Returns the number of optional fields that a version has added to the followed table. Each changes its export. No
/// upgrade removes one, since it would also lack a migration.
pub fn added_fields(version: u64) -> u64 {
    version.saturating_sub(FIRST_NAMED).div_ceil(4)
}

/// Returns whether a version has the fields of the followed table in reverse order, which changes no export.
pub fn reverses_fields(version: u64) -> bool {
    version % 2 == 1
}

fn change_followed_table(description: &mut serde_json::Value, version: u64) {
    let fields = description["tables"][outside::FOLLOWED_TABLE]["row"]["record"].as_array_mut().expect("a record");
    let field = |number| json!({ "name": format!("note{number}"), "type": { "option": "u8" } });
    fields.extend((0..added_fields(version)).map(field));
    if reverses_fields(version) {
        fields.reverse();
    }
}

pub fn description(version: u64) -> Option<Description> {
    target(version).description.map(|json| Description::parse(&json).expect("a valid description"))
}

pub fn target(version: u64) -> UpgradeTarget {
    let table = |table: usize| {
        let index = GuestIndex::of(version, table);
        let field = if index == Some(GuestIndex::Team) { "team" } else { "badge" };
        let is_unique = index == Some(GuestIndex::UniqueBadge);
        json!({
            "name": TABLES[table],
            "key": "u8",
            "row": { "record": [
                { "name": "badge", "type": "u8" },
                { "name": "team", "type": "u8" },
                { "name": "photo", "type": { "option": "bytes" } },
            ] },
            "indexes": [{ "name": index_name(table), "key": "u8", "fields": [field], "unique": is_unique }],
        })
    };
    let describe = || {
        let mut description = json!({
            "tables": [table(0), table(1)],
            "functions": [
                { "name": "hold", "kind": "command", "callers": "users" },
                { "name": "sell", "kind": "command", "callers": "users" },
                { "name": "refund", "kind": "command", "callers": { "claim": { "name": "role", "values": ["clerk"] } } },
                { "name": "register", "kind": "command", "callers": "users" },
                { "name": "present", "kind": "command", "callers": "users", "ephemeral": true },
                { "name": "look", "kind": "query", "callers": "anybody" },
                { "name": "list", "kind": "query", "callers": "admins" },
            ],
            "claims": ["team"],
            "raw": true,
            "migrations": Vec::from_iter((FIRST_NAMED..version).map(|number| number.to_string())),
        });
        if version >= FIRST_EMITTING {
            outside::declare(&mut description);
            change_followed_table(&mut description, version);
        }
        description
    };
    let description = (version >= FIRST_DESCRIBED).then(|| describe().to_string());
    UpgradeTarget { description, has_migration: true, drop: Vec::new() }
}
