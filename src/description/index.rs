//! Finds the key that a row has in an index that the host keeps.

use serde::{Deserialize, Serialize};

use super::compare::{Change, compare_rows};
use super::datum::Datum;
use super::{ComputedIndex, DataType, Encoded, Field, HostIndex, Table, key};
use crate::interface::{ValueError, listed};

/// Everything that decides the entries of an index. An upgrade keeps the entries if this stays the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexLayout {
    pub(crate) name: String,
    pub(crate) is_unique: bool,
    /// The version of the table's rows.
    version: u8,
    columns: Vec<(Source, DataType)>,
}

/// Where a part of an index key comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Source {
    /// The row's key, after parts of these types.
    Key(Vec<DataType>),
    /// The row, by these names of fields. Each has the value that applies if the field is missing.
    Row(Vec<(String, Option<Encoded>)>),
}

/// A row that is decoded once for all indexes of its table.
pub(crate) struct StoredRow<'a> {
    key: &'a [u8],
    version: u8,
    value: Datum<'a>,
}

impl<'a> StoredRow<'a> {
    pub(crate) fn decode(key: &'a [u8], row: &'a [u8]) -> Result<Self, ValueError> {
        let (version, value) = row.split_first().ok_or_else(|| ValueError::new("it is empty"))?;
        Ok(Self { key, version: *version, value: Datum::decode(value)? })
    }
}

impl IndexLayout {
    /// Fails with the reason if the fields do not exist, or do not fit the type of the index's keys.
    pub(crate) fn of(table: &Table, index: &HostIndex) -> Result<Self, String> {
        let types = match (&index.fields[..], index.key.parts()) {
            ([], _) => return Err("it has no fields".to_owned()),
            _ if index.key.has_any() => return Err("the host does not know the type of its key".to_owned()),
            ([_], _) => vec![&index.key],
            (fields, Some(parts)) if parts.len() == fields.len() => parts.into_iter().map(|(_, ty)| ty).collect(),
            (fields, _) => return Err(format!("its key must be a tuple of {}, not {}", fields.len(), index.key)),
        };
        let column = |(path, ty): (&String, &DataType)| Ok((source(table, path, ty)?, ty.clone()));
        let columns = index.fields.iter().zip(types).map(column).collect::<Result<_, String>>()?;
        Ok(Self { name: index.name.clone(), is_unique: index.unique, version: table.version, columns })
    }

    /// Returns a row's key in the index, and whether no other row may have it.
    pub(crate) fn key_of(&self, row: &StoredRow<'_>) -> Result<(Vec<u8>, bool), ValueError> {
        if row.version != self.version {
            return Err(ValueError::new(format!("it has version {}, not {}", row.version, self.version)));
        }
        let (mut key, mut is_unique) = (Vec::new(), self.is_unique);
        for (source, ty) in &self.columns {
            let start = key.len();
            match source {
                Source::Key(before) => key.extend(key_part(row.key, before, ty)?),
                Source::Row(path) => write_field(&row.value, path, ty, &mut key)?,
            }
            // Like NULL in SQL.
            is_unique &= !(matches!(ty, DataType::Option(_)) && key[start] == 0);
        }
        Ok((key, is_unique))
    }
}

impl ComputedIndex {
    /// The key of the row that an entry belongs to, unless the type of the index's keys is unknown.
    pub(crate) fn row_key<'a>(&self, entry: &'a [u8]) -> Option<&'a [u8]> {
        let mut rest = entry.get(self.name.len() + 1..)?;
        key::read(&mut rest, &self.key).map(|_| rest)
    }
}

fn source(table: &Table, path: &str, wanted: &DataType) -> Result<Source, String> {
    let mut names = path.split('.').peekable();
    let is_key = names.next_if(|name| ["$key", "$row"].contains(name)) == Some("$key");
    let (mut ty, mut before, mut fields) = (if is_key { &table.key } else { &table.row }, Vec::new(), Vec::new());
    for name in names {
        let parts = ty.parts().filter(|_| is_key || matches!(ty, DataType::Record(_))).unwrap_or_default();
        let Some(at) = parts.iter().position(|(part, _)| part == name) else {
            let known = listed(parts.iter().map(|(part, _)| part));
            return Err(format!("there is no field {}; there are: {known}", path.escape_debug()));
        };
        before.extend(parts[..at].iter().map(|(_, ty)| (*ty).clone()));
        if let DataType::Record(all) = ty {
            fields.push((name.to_owned(), all[at].fallback().map(|value| Encoded(value.to_vec()))));
        }
        ty = parts[at].1;
    }
    let fits = match ty {
        _ if is_key => ty == wanted && !table.key.has_any(),
        DataType::Record(_) => is_same_as_key(ty, wanted),
        _ => compare_rows(ty, wanted, path).iter().all(|change| matches!(change, Change::Safe(_))),
    };
    if !fits {
        return Err(format!("{path} is {ty}, but its key has {wanted} there"));
    }
    Ok(if is_key { Source::Key(before) } else { Source::Row(fields) })
}

/// Whether two types differ only in that bytes are a `list<u8>` in the row, which no key can be.
fn is_same_as_key(row: &DataType, key: &DataType) -> bool {
    match (row, key) {
        (_, DataType::Bytes) => row.is_bytes(),
        (DataType::Option(row), DataType::Option(key)) => is_same_as_key(row, key),
        (DataType::Tuple(row), DataType::Tuple(key)) => {
            row.len() == key.len() && row.iter().zip(key).all(|(row, key)| is_same_as_key(row, key))
        }
        (DataType::Record(row), DataType::Record(key)) => {
            let is_same = |(row, key): (&Field, &Field)| {
                (&row.name, &row.default) == (&key.name, &key.default) && is_same_as_key(&row.ty, &key.ty)
            };
            row.len() == key.len() && row.iter().zip(key).all(is_same)
        }
        _ => row == key,
    }
}

fn key_part<'a>(mut key: &'a [u8], before: &[DataType], ty: &DataType) -> Result<&'a [u8], ValueError> {
    let mut part = key;
    for ty in before.iter().chain([ty]) {
        let start = key;
        key::read(&mut key, ty).ok_or_else(|| ValueError::new(format!("its key has no {ty} where it should")))?;
        part = &start[..start.len() - key.len()];
    }
    Ok(part)
}

fn write_field(
    value: &Datum<'_>,
    path: &[(String, Option<Encoded>)],
    ty: &DataType,
    out: &mut Vec<u8>,
) -> Result<(), ValueError> {
    let Some(((name, fallback), rest)) = path.split_first() else { return key::write(value, ty, out) };
    let written = match (value.field(name), fallback) {
        (Some(field), _) => write_field(field, rest, ty, out),
        (None, Some(Encoded(fallback))) => write_field(&Datum::decode(fallback)?, rest, ty, out),
        (None, None) => Err(ValueError::new("the field is missing")),
    };
    written.map_err(|error| error.in_field(name))
}
