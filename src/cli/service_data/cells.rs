//! Converts between the JSON of an item and the cells of CSV.
//!
//! A spreadsheet runs a cell that begins with `=`, and turns `007` into 7 and `1-2` into a date. Such text gets an
//! apostrophe in front, which an import removes again.

use serde_json::{Value, json};

use crate::description::{DataType, Table};
use crate::interface::{listed, quoted};

/// A spreadsheet keeps this many digits of a number.
const MAX_DIGITS: usize = 15;

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// The columns of a file.
#[derive(Clone)]
pub(super) struct Columns {
    /// What every item has before its cells are added.
    empty: Value,
    /// `None` for a column without a name, which must stay empty.
    columns: Vec<Option<Column>>,
    /// Whether the file comes from a country where a comma marks decimals.
    has_decimal_comma: bool,
}

#[derive(Clone)]
struct Column {
    name: String,
    /// The key of the item's object, and the part of that.
    place: (&'static str, Option<String>),
    ty: DataType,
    is_required: bool,
}

impl Columns {
    pub(super) fn of_table(table: &Table) -> Self {
        let column =
            |name, place, ty: &DataType, is_required| Some(Column { name, place, ty: ty.clone(), is_required });
        let (mut empty, mut columns) = (json!({ "table": table.name }), Vec::new());
        match table.key.parts().filter(|_| !table.key.has_any()) {
            Some(parts) => {
                let is_tuple = matches!(table.key, DataType::Tuple(_));
                empty["key"] = if is_tuple { json!(vec![Value::Null; parts.len()]) } else { json!({}) };
                columns.extend(
                    parts.into_iter().map(|(it, ty)| column(format!("$key.{it}"), ("key", Some(it)), ty, true)),
                );
            }
            None => {
                let ty = if table.key.has_any() { &DataType::Bytes } else { &table.key };
                columns.push(column("$key".to_owned(), ("key", None), ty, true));
            }
        }
        match &table.row {
            DataType::Record(fields) => {
                empty["row"] = json!({});
                columns.extend(fields.iter().map(|field| {
                    let is_required = field.default.is_none() && !matches!(field.ty, DataType::Option(_));
                    column(field.name.clone(), ("row", Some(field.name.clone())), &field.ty, is_required)
                }));
            }
            DataType::Unit => empty["row"] = Value::Null,
            ty => columns.push(column("$row".to_owned(), ("row", None), ty, true)),
        }
        columns.push(column("$expires_ms".to_owned(), ("expires_ms", None), &DataType::U64, false));
        Self { empty, columns, has_decimal_comma: false }
    }

    pub(super) fn of_timers() -> Self {
        let column = |name: &'static str, ty| {
            Some(Column { name: name.to_owned(), place: (name, None), ty, is_required: false })
        };
        let data = [column("data", DataType::Any), column("raw_data", DataType::Bytes)];
        let columns =
            [column("timer", DataType::String), column("at_ms", DataType::U64)].into_iter().chain(data).collect();
        Self { empty: json!({}), columns, has_decimal_comma: false }
    }

    pub(super) fn header(&self) -> Vec<String> {
        self.columns.iter().flatten().map(|column| guarded(&column.name)).collect()
    }

    pub(super) fn cells(&self, item: &Value) -> Result<Vec<String>, String> {
        if item.get("raw_key").is_some() {
            return Err("a row does not have the type of its table: use JSON lines, which show its bytes".to_owned());
        }
        let value = |Column { place: (key, part), .. }: &Column| match (item.get(key)?, part) {
            (Value::Array(parts), Some(part)) => parts.get(part.parse::<usize>().ok()?),
            (value, Some(part)) => value.get(part),
            (value, None) => Some(value),
        };
        let cell = |column| value(column).map_or_else(String::new, |json| column.cell(json));
        let cells: Vec<_> = self.columns.iter().flatten().map(cell).collect();
        if cells.iter().all(|cell| cell.trim().is_empty()) {
            return Err("a row has only empty cells, which an import would skip: use JSON lines".to_owned());
        }
        Ok(cells)
    }

    /// The columns that a header names, in its order.
    pub(super) fn named(&self, header: &[String], separator: char) -> Result<Self, String> {
        let all: Vec<_> = self.columns.iter().flatten().collect();
        let names: Vec<_> = header.iter().map(|name| unguarded(name.trim())).collect();
        let find = |(at, name): (usize, &&str)| match all.iter().find(|column| column.name == *name) {
            _ if name.is_empty() => Ok(None),
            _ if names[..at].contains(name) => Err(format!("there are two columns {}", quoted(name))),
            Some(column) => Ok(Some((*column).clone())),
            None => {
                let known = listed(all.iter().map(|column| &column.name));
                Err(format!("the table has no column {}; the header must name some of: {known}", quoted(name)))
            }
        };
        let columns = names.iter().enumerate().map(find).collect::<Result<_, _>>()?;
        match all.iter().find(|column| column.is_required && !names.contains(&&*column.name)) {
            Some(missing) => Err(format!("the header lacks the column {}", missing.name)),
            None => Ok(Self { empty: self.empty.clone(), columns, has_decimal_comma: separator == ';' }),
        }
    }

    /// The item of a record, for [`Description::item_from_json`](crate::description::Description::item_from_json).
    pub(super) fn item(&self, cells: &[String]) -> Result<Value, String> {
        let named = self.columns.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
        let is_stray =
            |(at, cell): (usize, &String)| !cell.is_empty() && !matches!(self.columns.get(at), Some(Some(_)));
        if cells.len() < named || cells.iter().enumerate().any(is_stray) {
            return Err(format!("it has {} cells, but the header names {named} columns", cells.len()));
        }
        let mut item = self.empty.clone();
        for (column, cell) in self.columns.iter().zip(cells).filter_map(|(column, cell)| Some((column.as_ref()?, cell)))
        {
            let value = column.value(cell, self.has_decimal_comma);
            let Some(value) = value.map_err(|reason| format!("column {}: {reason}", column.name))? else { continue };
            match (&mut item[column.place.0], &column.place.1) {
                (Value::Array(parts), Some(part)) => parts[part.parse::<usize>().expect("it is a position")] = value,
                (whole, Some(part)) => whole[part] = value,
                (whole, None) => *whole = value,
            }
        }
        Ok(item)
    }
}

impl Column {
    /// The type of the cell's text, and whether an empty cell stands for none.
    fn plain_type(&self) -> (&DataType, bool) {
        match &self.ty {
            DataType::Option(inner) if !inner.is_nullable() => (inner, true),
            ty => (ty, matches!(ty, DataType::Option(_) | DataType::Unit)),
        }
    }

    fn cell(&self, value: &Value) -> String {
        let (ty, is_optional) = self.plain_type();
        match value {
            Value::Null if is_optional => String::new(),
            _ if *ty == DataType::Any => guarded(&value.to_string()),
            // An empty cell would be none, and a record of empty cells would be a blank line.
            Value::String(text) if text.is_empty() && (is_optional || self.place.0 == "key") => "'".to_owned(),
            Value::String(text) => guarded(text),
            Value::Number(number) if number.to_string().bytes().filter(u8::is_ascii_digit).count() > MAX_DIGITS => {
                format!("'{number}")
            }
            other => other.to_string(),
        }
    }

    /// Returns `None` if the column's default applies.
    fn value(&self, cell: &str, has_decimal_comma: bool) -> Result<Option<Value>, String> {
        let (ty, is_optional) = self.plain_type();
        let is_text = matches!(ty, DataType::String | DataType::Char) || ty.is_bytes();
        let text = if is_text { unguarded(cell) } else { unguarded(cell.trim()) };
        Ok(Some(match ty {
            _ if is_optional && (cell.is_empty() || !is_text && text.is_empty()) => Value::Null,
            DataType::String if is_rounded(cell) => {
                return Err(format!(
                    "{cell} looks like a number that a spreadsheet has rounded: if it is text, write '{cell}"
                ));
            }
            _ if is_text => json!(text),
            _ if text.is_empty() && self.is_required => return Err(format!("it is empty; expected {ty}")),
            _ if text.is_empty() => return Ok(None),
            DataType::Bool if text.eq_ignore_ascii_case("true") || text == "1" => json!(true),
            DataType::Bool if text.eq_ignore_ascii_case("false") || text == "0" => json!(false),
            DataType::Bool => return Err(format!("expected true or false, but got {}", quoted(text))),
            DataType::F32 | DataType::F64 => float(text, has_decimal_comma)?,
            DataType::Variant(_) if !text.starts_with('{') => json!(text),
            _ if ty.is_integer() => integer(text)?,
            _ => serde_json::from_str(text).map_err(|error| format!("expected {ty} in JSON: {error}"))?,
        }))
    }
}

fn integer(text: &str) -> Result<Value, String> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(text.parse::<u64>().map_or_else(|_| json!(text), |number| json!(number)));
    }
    let cause = match text.contains(['e', 'E']) && text.replace(',', ".").parse::<f64>().is_ok() {
        true => "a spreadsheet has rounded it: format the column as text, and enter the number again",
        false => "write only its digits, without separators or decimals",
    };
    Err(format!("expected a whole number, but got {}: {cause}", quoted(text)))
}

/// Whether text has the form `9.78E+12`, in which a spreadsheet saves a long row of digits such as an ISBN.
fn is_rounded(text: &str) -> bool {
    let is_number =
        |text: &str| text.starts_with(|it: char| it.is_ascii_digit()) && text.replace(',', ".").parse::<f64>().is_ok();
    text.split_once("E+")
        .is_some_and(|(digits, exponent)| is_number(digits) && exponent.parse::<u8>().is_ok_and(|it| it > 10))
}

fn float(text: &str, has_decimal_comma: bool) -> Result<Value, String> {
    let is_ambiguous = has_decimal_comma && text.rsplit_once('.').is_some_and(|(_, decimals)| decimals.len() == 3);
    let plain = if has_decimal_comma { text.replace(',', ".") } else { text.to_owned() };
    match plain.parse::<f64>() {
        Ok(_) if is_ambiguous => Err(format!("the dot in {text} might separate thousands: mark decimals with a comma")),
        Ok(number) if number.is_finite() => Ok(json!(number)),
        _ if ["NaN", "Infinity", "-Infinity"].contains(&text) => Ok(json!(text)),
        _ => {
            let mark = if has_decimal_comma { "comma" } else { "dot" };
            Err(format!(
                "expected a number with a decimal {mark} and no separators of thousands, but got {}",
                quoted(text)
            ))
        }
    }
}

fn guarded(text: &str) -> String {
    if !text.is_empty() && needs_guard(text) { format!("'{text}") } else { text.to_owned() }
}

fn unguarded(cell: &str) -> &str {
    cell.strip_prefix('\'').filter(|text| needs_guard(text)).unwrap_or(cell)
}

/// Whether a spreadsheet might take text for something else, or it would look guarded already.
fn needs_guard(text: &str) -> bool {
    let text = text.trim_start_matches('\'');
    let word = text.trim().to_lowercase();
    let is_sign = |char: char| char.is_numeric() || "=+-@.,(#%€£¥＝＋－＠".contains(char);
    let is_date = MONTHS.iter().any(|month| word.starts_with(month)) && word.ends_with(|it: char| it.is_ascii_digit());
    word.is_empty()
        || text.starts_with(['\t', '\r', '\n'])
        || word.trim_start_matches('$').starts_with(is_sign)
        || ["true", "false"].contains(&&*word)
        || is_date
}
