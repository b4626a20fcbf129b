//! Checks that stored data has a type: a service with that type reads all of it, and reads it right.

use std::cell::Cell;

use super::datum::Datum;
use super::{DataType, Field, Table, TimerKind, json, key};
use crate::interface::ValueError;

/// Maximum size of the defaults that a default takes in for the fields that it omits. They multiply with each level.
const MAX_NESTED_DEFAULT_BYTES: usize = 64 << 10;

/// Where a value is, and which fields an upgrade may drop.
#[derive(Clone, Copy)]
struct Place<'a> {
    /// The name of the table or timer, or of a field or case.
    name: &'a str,
    parent: Option<&'a Place<'a>>,
    dropped: &'a [String],
    /// Within a default, the size of the other defaults that it has taken in so far.
    default_bytes: Option<&'a Cell<usize>>,
}

impl Table {
    /// Checks a stored row of the current version. It may have fields that its type lacks if they are in `dropped`, as
    /// `table.field`.
    pub(crate) fn check_row(&self, key: &[u8], row: &[u8], dropped: &[String]) -> Result<(), ValueError> {
        key::to_json(key, &self.key)?;
        match row.split_first() {
            Some((version, row)) if *version == self.version => check_encoded(row, &self.row, &self.name, dropped),
            Some((version, _)) => Err(ValueError::new(format!("it has version {version}, not {}", self.version))),
            None => Err(ValueError::new("it is empty")),
        }
    }

    /// Checks as much of an imported row as the description can. The component reads it afterwards.
    pub(crate) fn check_imported(&self, key: &[u8], row: &[u8]) -> Result<(), ValueError> {
        let is_opaque = row.split_first().is_some_and(|(version, value)| {
            // A value of type `any` can be nested deeper than the host reads.
            let is_deep = *version == self.version && self.row.has_any() && Datum::decode(value).is_err();
            is_deep || (1..self.version).contains(version)
        });
        if is_opaque { key::to_json(key, &self.key).map(drop) } else { self.check_row(key, row, &[]) }
    }
}

impl TimerKind {
    pub(crate) fn check_data(&self, data: &[u8], dropped: &[String]) -> Result<(), ValueError> {
        check_encoded(data, &self.data, &self.name, dropped)
    }

    /// Checks the data, and returns it without the dropped fields.
    pub(crate) fn trim_data(&self, data: &[u8], dropped: &[String]) -> Result<Vec<u8>, ValueError> {
        self.check_data(data, dropped)?;
        json::encode(&json::decode(data, &self.data)?, &self.data, Vec::new())
    }
}

pub(super) fn check_encoded(bytes: &[u8], ty: &DataType, name: &str, dropped: &[String]) -> Result<(), ValueError> {
    check(&Datum::decode(bytes)?, ty, &Place { name, parent: None, dropped, default_bytes: None })
}

/// Checks the default of a field, and those of the fields that it omits.
pub(super) fn check_default(Field { name, ty, .. }: &Field, value: &[u8]) -> Result<(), ValueError> {
    check(&Datum::decode(value)?, ty, &Place { name, parent: None, dropped: &[], default_bytes: Some(&Cell::new(0)) })
}

fn check(datum: &Datum<'_>, ty: &DataType, place: &Place<'_>) -> Result<(), ValueError> {
    let mismatch = || ValueError::expected(ty, datum.kind());
    match (ty, datum) {
        (DataType::Any, _)
        | (DataType::Bool, Datum::Bool(_))
        | (DataType::F32, Datum::F32(_))
        | (DataType::F64, Datum::F32(_) | Datum::F64(_))
        | (DataType::Char, Datum::Char(_))
        | (DataType::String, Datum::Text(_))
        | (DataType::Unit, Datum::Unit) => Ok(()),
        (_, Datum::Unsigned(_) | Datum::Negative(_)) if ty.integer().is_some() => check_range(datum, ty),
        (_, Datum::Packed(_)) if ty.is_bytes() => Ok(()),
        (DataType::Bytes, _) => datum.bytes().map(drop).ok_or_else(mismatch),
        (DataType::Option(inner), _) => datum.optional().map_or(Ok(()), |value| check(value, inner, place)),
        (DataType::List(item), _) => {
            let items = datum.items().ok_or_else(mismatch)?;
            let check = |(at, value)| check(value, item, place).map_err(|error| error.in_element(at));
            items.iter().enumerate().try_for_each(check)
        }
        (DataType::Tuple(types), _) => {
            let items = datum.items().filter(|items| items.len() == types.len()).ok_or_else(mismatch)?;
            let check = |(at, (value, ty))| check(value, ty, place).map_err(|error| error.in_element(at));
            items.iter().zip(types).enumerate().try_for_each(check)
        }
        (DataType::Map(key_type, value_type), Datum::Map(entries)) => entries
            .iter()
            .try_for_each(|(key, value)| check(key, key_type, place).and_then(|()| check(value, value_type, place))),
        (DataType::Record(fields), Datum::Map(entries)) => check_record(datum, entries, fields, place),
        (DataType::Variant(cases), _) => {
            let (name, value) = datum.case().ok_or_else(mismatch)?;
            let unknown = || ValueError::new(format!("the type has no case {}", crate::interface::quoted(name)));
            let case = cases.iter().find(|case| case.name == name).ok_or_else(unknown)?;
            match (value, &case.ty) {
                (None, None) => Ok(()),
                (Some(value), Some(ty)) => check(value, ty, &place.inside(name)),
                (None, Some(ty)) => Err(ValueError::expected(ty, "no value")),
                (Some(value), None) => Err(ValueError::expected("no value", value.kind())),
            }
            .map_err(|error| error.in_field(name))
        }
        _ => Err(mismatch()),
    }
}

/// Checks that an integer is within the range of a type.
pub(super) fn check_range(datum: &Datum<'_>, ty: &DataType) -> Result<(), ValueError> {
    match (datum, ty.integer()) {
        (Datum::Unsigned(number), Some(integer)) if *number <= integer.max() => Ok(()),
        (Datum::Negative(number), Some(integer)) if *number >= integer.min() => Ok(()),
        (Datum::Unsigned(_) | Datum::Negative(_), Some(_)) => Err(ValueError::expected(ty, "an integer out of range")),
        _ => Err(ValueError::expected(ty, datum.kind())),
    }
}

fn check_record(
    record: &Datum<'_>,
    entries: &[(Datum<'_>, Datum<'_>)],
    fields: &[Field],
    place: &Place<'_>,
) -> Result<(), ValueError> {
    let check_field = |field: &Field, value: Option<&Datum<'_>>| {
        let checked = match value {
            Some(value) => check(value, &field.ty, &place.inside(&field.name)),
            None => check_omitted(field, place),
        };
        checked.map_err(|error| error.in_field(&field.name))
    };

    // The SDKs write all fields in their order, so each event is checked without a search.
    let mut pairs = entries.iter().zip(fields);
    let is_in_place =
        |((key, _), field): (&(Datum<'_>, _), &Field)| matches!(key, Datum::Text(it) if *it == field.name);
    if entries.len() == fields.len() && pairs.clone().all(is_in_place) {
        return pairs.try_for_each(|((_, value), field)| check_field(field, Some(value)));
    }

    for (key, _) in entries {
        let Datum::Text(name) = key else { return Err(ValueError::expected("the name of a field", key.kind())) };
        if fields.iter().any(|field| field.name == *name) {
            continue;
        }
        let path = place.inside(name).path();
        if !place.dropped.contains(&path) {
            let path = path.escape_debug();
            return Err(ValueError::new(format!("it has the field {path}, which the type lacks (--drop deletes it)")));
        }
    }
    fields.iter().try_for_each(|field| check_field(field, record.field(&field.name)))
}

fn check_omitted(field: &Field, place: &Place<'_>) -> Result<(), ValueError> {
    let value = field.fallback().ok_or_else(|| ValueError::new("the field is missing"))?;
    let Some(bytes) = place.default_bytes else { return Ok(()) };
    bytes.set(bytes.get() + field.name.len() + value.len());
    if bytes.get() > MAX_NESTED_DEFAULT_BYTES {
        return Err(ValueError::new(format!("other defaults add more than {MAX_NESTED_DEFAULT_BYTES} bytes to it")));
    }
    check(&Datum::decode(value)?, &field.ty, place)
}

impl<'a> Place<'a> {
    fn inside(&'a self, name: &'a str) -> Self {
        Self { name, parent: Some(self), ..*self }
    }

    fn path(&self) -> String {
        self.parent.map_or_else(|| self.name.to_owned(), |parent| format!("{}.{}", parent.path(), self.name))
    }
}
