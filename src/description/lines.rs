//! The lines of an export: the JSON of items, with the marks that an import needs to read them right.
//!
//! Every line is an item, so there is no header. The marks that prevent a wrong import are on each line, and survive
//! `grep` and `split`. The others are on the first line of each table and kind of timer, or on the last line.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::compare::{Change, compare_rows};
use super::conform::check_encoded;
use super::validate::check_type;
use super::{DataType, Description, Encoded, Table, json, split_name};
use crate::interface::{ValueError, listed, quoted};
use crate::protocol::{Condition, DataItem, ImportItem, MAX_DATA_BYTES, SkipCause};

/// Maximum size of a line or a record of CSV, in bytes.
pub const MAX_LINE_BYTES: usize = 16 << 20;

/// Maximum size of a line once it is parsed, in bytes.
const MAX_PARSED_BYTES: usize = 256 << 20;

/// The nesting at which the parser of JSON gives up.
const MAX_JSON_DEPTH: usize = 127;

/// No value takes more than this many times its JSON when it is stored.
const MAX_GROWTH: usize = 8;

/// What a line says besides its item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Marks {
    /// The version of the row.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u8>,
    /// The last named migration that the item has been through.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration: Option<String>,
    /// The type of the row or of the timer's data, from this line on.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub ty: Option<DataType>,
    /// The last ID that the service had issued.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_id: Option<u64>,
    /// `absent`, or the digest of the item that this one may replace.
    #[serde(rename = "if", skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// The number of items in the export that ends with this line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items: Option<u64>,
    /// Where the streams of the tables continue after that export.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The items that share a type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Table { name: String, version: u8 },
    Timers { kind: String },
    Raw,
}

/// Writes the lines of one export.
#[derive(Debug)]
pub struct LineWriter {
    last_id: u64,
    introduced: BTreeSet<Group>,
}

/// Reads the lines of one export, for a service that may have been upgraded since.
#[derive(Debug)]
pub struct LineReader<'a> {
    description: &'a Description,
    /// The tables, kinds of timer and fields to leave out.
    dropped: &'a [String],
    /// Whether to accept items that have been through other migrations than the service.
    pub ignores_migrations: bool,
    /// The version of the rows that state none.
    pub row_version: Option<u8>,
    /// The stated types by which values are encoded instead of the current ones.
    types: BTreeMap<Group, DataType>,
    last_id: u64,
    /// At most one for each table or kind of timer.
    warnings: BTreeMap<&'a str, String>,
}

impl Marks {
    pub(super) const NAMES: [&str; 7] = ["version", "migration", "type", "last_id", "if", "items", "cursor"];

    /// Adds the marks to an item.
    pub fn add_to(&self, item: &mut Json) {
        if let (Json::Object(item), Json::Object(marks)) = (item, json!(self)) {
            item.extend(marks);
        }
    }

    fn take_from(line: &mut Json) -> Result<Self, ValueError> {
        let marks = Self::NAMES.into_iter().filter_map(|name| line.as_object_mut()?.remove_entry(name));
        serde_json::from_value(marks.collect()).map_err(|error| {
            let error = error.to_string();
            ValueError::new(format!("one of {} is invalid: {}", Self::NAMES.join(", "), error.escape_debug()))
        })
    }

    fn condition(&self) -> Result<Condition, ValueError> {
        match self.condition.as_deref() {
            None => Ok(Condition::Always),
            Some("absent") => Ok(Condition::Absent),
            Some(hex) => {
                let digest = Encoded::try_from(hex.to_owned()).ok().and_then(|digest| digest.0.try_into().ok());
                let invalid = || ValueError::expected("\"absent\" or a digest", quoted(hex)).in_field("if");
                digest.map(Condition::Unchanged).ok_or_else(invalid)
            }
        }
    }
}

impl LineWriter {
    /// `last_id` is the last ID that the service has issued, or zero.
    #[must_use]
    pub fn new(last_id: u64) -> Self {
        Self { last_id, introduced: BTreeSet::new() }
    }

    /// Returns the line of an item, without its ending.
    pub fn line(&mut self, description: &Description, item: &DataItem, condition: Condition) -> String {
        let (mut json, marks) = self.parts(description, item, condition);
        marks.add_to(&mut json);
        json.to_string()
    }

    /// Returns the JSON of an item, and its marks. An item whose JSON would be too large for an import is in base64.
    pub fn parts(&mut self, description: &Description, item: &DataItem, condition: Condition) -> (Json, Marks) {
        let mut json = description.item_to_json(item);
        if !can_import(description, &json) {
            json = Description::default().item_to_json(item);
        }

        let (group, ty) = match item {
            DataItem::Key { key, .. } if let Some((table, _)) = description.table_of(key) => {
                (Group::Table { name: table.name.clone(), version: table.version }, Some(&table.row))
            }
            DataItem::Timer { name, .. } if let Some(kind) = description.timer_kind(name) => {
                (Group::Timers { kind: kind.name.clone() }, Some(&kind.data))
            }
            _ => (Group::Raw, None),
        };
        let version = if let Group::Table { version, .. } = group { Some(version) } else { None };
        let is_first = self.introduced.insert(group);
        let marks = Marks {
            version,
            migration: description.migrations.last().cloned(),
            ty: ty.filter(|_| is_first).cloned(),
            last_id: (is_first && self.last_id > 0).then_some(self.last_id),
            condition: match condition {
                Condition::Always => None,
                Condition::Absent => Some("absent".to_owned()),
                Condition::Unchanged(digest) => Some(Encoded(digest.to_vec()).into()),
            },
            items: None,
            cursor: None,
        };
        (json, marks)
    }
}

impl<'a> LineReader<'a> {
    /// `dropped` names the tables, kinds of timer and fields to leave out, as for an upgrade.
    #[must_use]
    pub fn new(description: &'a Description, dropped: &'a [String]) -> Self {
        Self {
            description,
            dropped,
            ignores_migrations: false,
            row_version: None,
            types: BTreeMap::new(),
            last_id: 0,
            warnings: BTreeMap::new(),
        }
    }

    /// The highest `last_id` of the lines so far.
    #[must_use]
    pub fn last_id(&self) -> u64 {
        self.last_id
    }

    /// What the reader had to assume.
    pub fn warnings(&self) -> impl Iterator<Item = &String> {
        self.warnings.values()
    }

    /// Returns `None` for an item that is dropped. A row keeps its version, and the service converts it.
    ///
    /// # Errors
    /// [`ValueError`] if the line cannot be imported right.
    pub fn read(&mut self, mut line: Json) -> Result<Option<ImportItem>, ValueError> {
        let description = self.description;
        let marks = Marks::take_from(&mut line)?;
        self.last_id = self.last_id.max(marks.last_id.unwrap_or(0));
        let table = table_name(&line);
        let timer = line["timer"].as_str();
        let name = table.as_deref().or_else(|| Some(timer?.split_once('/')?.0));
        if self.dropped.iter().any(|dropped| Some(&**dropped) == name) {
            return Ok(None);
        }

        let (name, ty, group) = if let Some(table) = table.and_then(|name| description.table(&name)) {
            let version = self.version_of(table, &marks)?;
            (&*table.name, &table.row, Group::Table { name: table.name.clone(), version })
        } else if let Some(kind) = timer.and_then(|name| description.timer_kind(name)) {
            (&*kind.name, &kind.data, Group::Timers { kind: kind.name.clone() })
        } else {
            ("raw keys", &DataType::Any, Group::Raw)
        };
        self.check_migration(name, &marks)?;
        let condition = marks.condition()?;
        if let Some(stated) = marks.ty {
            self.learn_type(&group, name, stated, ty)?;
        }

        let item = description.item_from_json_with(&line, |value, _, _| self.encode(&group, name, value, ty))?;
        Ok(Some(ImportItem::new(item, condition)))
    }

    fn version_of(&mut self, table: &'a Table, marks: &Marks) -> Result<u8, ValueError> {
        let Table { name, version: current, .. } = table;
        match marks.version.or(self.row_version) {
            Some(version) if (1..=*current).contains(&version) => Ok(version),
            Some(version) => Err(ValueError::new(format!(
                "the row has version {version}, but the table {name} has version {current}: upgrade the service first"
            ))),
            None if *current == 1 => Ok(1),
            None => {
                self.warnings.entry(name).or_insert_with(|| {
                    format!(
                        "the file does not state the version of its rows of {name}, so they are taken for version \
                         {current} and are not converted: confirm that with --row-version {current}, or else {DETOUR}"
                    )
                });
                Ok(*current)
            }
        }
    }

    /// A migration runs once, so an item that it has not seen would keep its old meaning.
    fn check_migration(&mut self, name: &'a str, marks: &Marks) -> Result<(), ValueError> {
        let all = &self.description.migrations;
        if self.ignores_migrations || marks.migration.as_ref() == all.last() {
            return Ok(());
        }
        let missed = |names: &[String]| format!("it was saved before these migrations ran: {}", listed(names.iter()));
        let problem = match &marks.migration {
            Some(last) => match all.iter().position(|name| name == last) {
                Some(at) => missed(&all[at + 1..]),
                None => format!("it has been through the migration {}, which the service lacks", quoted(last)),
            },
            None if marks.version.is_some() || marks.ty.is_some() => missed(all),
            None => {
                self.warnings.entry(name).or_insert_with(|| {
                    format!(
                        "the file does not state the migrations that its {name} have been through, and none runs again"
                    )
                });
                return Ok(());
            }
        };
        // The rows of an undo have the latest types, so the build of their time cannot import them.
        let first = if marks.condition.is_some() { "export it with `zraft replay --at MOMENT --export`, " } else { "" };
        Err(ValueError::new(format!(
            "{problem}; if that does not affect it, pass --ignore-migrations, or else {first}{DETOUR}"
        )))
    }

    fn is_older(&self, group: &Group) -> bool {
        matches!(group, Group::Table { name, version } if self.description.table(name).is_some_and(|it| *version < it.version))
    }

    fn learn_type(
        &mut self,
        group: &Group,
        name: &'a str,
        stated: DataType,
        current: &DataType,
    ) -> Result<(), ValueError> {
        self.types.remove(group);
        let is_older = self.is_older(group);
        if !is_older && stated == *current {
            return Ok(());
        }
        check_type(&stated, 0).map_err(|reason| ValueError::new(reason).in_field("type"))?;

        let changes = if is_older { Vec::new() } else { compare_rows(&stated, current, name) };
        let unsafe_change = changes.iter().find_map(|it| if let Change::Unsafe(text) = it { Some(text) } else { None });
        if let Some(change) = unsafe_change {
            let change = change.escape_debug();
            self.warnings
                .insert(name, format!("the file has other types ({change}): it is read as the service's types"));
        } else {
            self.types.insert(group.clone(), stated);
        }
        Ok(())
    }

    fn encode(&self, group: &Group, name: &str, value: &Json, current: &DataType) -> Result<Vec<u8>, ValueError> {
        let start = if let Group::Table { version, .. } = group { vec![*version] } else { Vec::new() };
        let stated = self.types.get(group);
        if self.is_older(group) {
            let unknown = || {
                ValueError::new(format!(
                    "it has the older version {} of the table {name}, whose type the file does not state: keep the \
                     table's first line of the export, or {DETOUR}",
                    start[0]
                ))
            };
            return json::encode_bounded(value, stated.ok_or_else(unknown)?, start.clone());
        }

        // The current type reads what the stated one stores, but their JSON can differ. A line that does not fit the
        // stated type was edited for the current one.
        if let Some(stored) = stated.and_then(|stated| json::encode_bounded(value, stated, start.clone()).ok()) {
            let bytes = &stored[start.len()..];
            if check_encoded(bytes, current, name, &[]).is_ok() {
                return Ok(stored);
            }
            check_encoded(bytes, current, name, self.dropped)?;
            return json::encode_bounded(&json::decode(bytes, current)?, current, start);
        }
        if self.dropped.is_empty() {
            return json::encode_bounded(value, current, start);
        }
        let mut value = value.clone();
        drop_fields(&mut value, current, name, self.dropped);
        json::encode_bounded(&value, current, start)
    }
}

/// The way out for any file that cannot be converted.
const DETOUR: &str = "import the file into a cluster with the build that exported it, upgrade that, and export again";

impl Description {
    /// Says in words why an item was not imported.
    pub(crate) fn explain(&self, cause: &SkipCause) -> String {
        let (SkipCause::Duplicate { index, other } | SkipCause::Taken { index, other }) = cause else {
            return "it has been written since the file was saved".to_owned();
        };
        let other = self.table_of(other).map(|(table, key)| table.show_key(key)).unwrap_or_default();
        format!("the row {other} has the same key in the unique index {index}")
    }
}

/// The table that a line names, even if its row is in base64.
#[must_use]
pub fn table_name(line: &Json) -> Option<String> {
    let of_raw_key = || {
        let key = json::base64(line.get("raw_key")?).ok()?;
        String::from_utf8(split_name(&key)?.0.to_vec()).ok()
    };
    line["table"].as_str().map(str::to_owned).or_else(of_raw_key)
}

/// Checks that parsing these pieces of JSON takes bounded memory: a value can need a hundred times its text.
///
/// # Errors
/// [`ValueError`] if they have too many values, or are nested too deeply.
pub fn check_complexity<'a>(pieces: impl IntoIterator<Item = &'a str>) -> Result<(), ValueError> {
    // Approximately what a node of a B-tree, the first allocation of a vector, and a further element take.
    const MEMBER_BYTES: usize = 640;
    const ARRAY_BYTES: usize = 128;
    const ELEMENT_BYTES: usize = 64;

    let mut parsed_bytes = 0;
    for piece in pieces {
        let mut bytes = piece.bytes();
        let mut depth = 0_usize;
        let mut is_in_string = false;
        while let Some(byte) = bytes.next() {
            match byte {
                b'"' => is_in_string = !is_in_string,
                b'\\' => _ = bytes.next(),
                _ if is_in_string => {}
                b':' => parsed_bytes += MEMBER_BYTES,
                b',' => parsed_bytes += ELEMENT_BYTES,
                b'[' | b'{' => {
                    parsed_bytes += ARRAY_BYTES;
                    depth += 1;
                }
                b']' | b'}' => depth = depth.saturating_sub(1),
                _ => {}
            }
            if parsed_bytes > MAX_PARSED_BYTES || depth > MAX_JSON_DEPTH {
                return Err(ValueError::new("it has more values, or nests them deeper, than a row in JSON may"));
            }
        }
    }
    Ok(())
}

/// Whether an import can read an item's JSON. It spells out names and defaults, so it can be far larger than the item.
fn can_import(description: &Description, json: &Json) -> bool {
    // The limit of a timer's data, and of a row.
    let max_bytes = if json.get("timer").is_some() { 64 << 10 } else { MAX_DATA_BYTES };
    let fits = |(DataItem::Key { value, .. } | DataItem::Timer { data: value, .. })| value.len() <= max_bytes;
    let text = json.to_string();
    // Half of the line is for marks, or for the doubled quotes of CSV.
    text.len() <= MAX_LINE_BYTES / 2
        && check_complexity([&*text]).is_ok()
        && (text.len() <= max_bytes / MAX_GROWTH || description.item_from_json(json).is_ok_and(fits))
}

/// Removes the fields that the type lacks, if their paths are in `dropped`.
fn drop_fields(value: &mut Json, ty: &DataType, path: &str, dropped: &[String]) {
    let within = |value: &mut Json, ty: &DataType| drop_fields(value, ty, path, dropped);
    match (ty, value) {
        (DataType::Option(ty), Json::Array(items)) if ty.is_nullable() => {
            items.iter_mut().for_each(|it| within(it, ty))
        }
        (DataType::Option(ty), value) => within(value, ty),
        (DataType::List(ty), Json::Array(items)) => items.iter_mut().for_each(|item| within(item, ty)),
        (DataType::Tuple(types), Json::Array(items)) => items.iter_mut().zip(types).for_each(|(it, ty)| within(it, ty)),
        (DataType::Map(_, ty), Json::Object(entries)) => entries.values_mut().for_each(|value| within(value, ty)),
        (DataType::Map(_, ty), Json::Array(pairs)) => {
            pairs.iter_mut().filter_map(|pair| pair.get_mut(1)).for_each(|value| within(value, ty));
        }
        (DataType::Record(fields), Json::Object(values)) => values.retain(|name, value| {
            let path = format!("{path}.{name}");
            let Some(field) = fields.iter().find(|field| field.name == *name) else { return !dropped.contains(&path) };
            drop_fields(value, &field.ty, &path, dropped);
            true
        }),
        (DataType::Variant(cases), Json::Object(values)) => {
            for case in cases {
                if let Some((value, ty)) = values.get_mut(&case.name).zip(case.ty.as_ref()) {
                    drop_fields(value, ty, &format!("{path}.{}", case.name), dropped);
                }
            }
        }
        _ => {}
    }
}
