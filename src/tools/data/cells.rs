//! Converts between the JSON of an item and the cells of CSV.
//!
//! A spreadsheet runs a cell that begins with `=`, and turns `007` into 7 and `1-2` into a date. Such text gets an
//! apostrophe in front, which an import removes again.

use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use serde_json::{Value, json};

use super::csv::Cell;
use crate::description::{DataType, Table, check_complexity};
use crate::interface::{MAX_EXACT_INTEGER, listed, quoted};

/// A spreadsheet keeps this many digits of a number.
const MAX_DIGITS: usize = 15;

const EXPIRES: &str = "$expires_ms";

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// The columns of a file.
#[derive(Clone)]
pub(crate) struct Columns {
    /// What every item has before its cells are added.
    empty: Value,
    /// `None` for a column of the file that is not imported.
    columns: Vec<Option<Column>>,
    /// The header of a file that is read.
    names: Vec<String>,
    dialect: Dialect,
}

/// How the program that has written a file means its cells.
#[derive(Clone, Copy, Default)]
struct Dialect {
    /// Whether it neither guards nor rounds text, and quotes the empty string.
    is_verbatim: bool,
    /// Whether the file began as an export, so that its apostrophes are guards.
    is_export: bool,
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
    pub(crate) fn of_table(table: &Table) -> Self {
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
        columns.push(column(EXPIRES.to_owned(), ("expires_ms", None), &DataType::U64, false));
        Self { empty, columns, names: Vec::new(), dialect: Dialect::default() }
    }

    pub(crate) fn of_timers() -> Self {
        let column = |name: &'static str, ty| {
            Some(Column { name: name.to_owned(), place: (name, None), ty, is_required: false })
        };
        let data = [column("data", DataType::Any), column("raw_data", DataType::Bytes)];
        let columns =
            [column("timer", DataType::String), column("at_ms", DataType::U64)].into_iter().chain(data).collect();
        Self { empty: json!({}), columns, names: Vec::new(), dialect: Dialect::default() }
    }

    /// Adds the column for the condition of each row.
    pub(super) fn with_condition(mut self) -> Self {
        let ty = DataType::Option(Box::new(DataType::String));
        self.columns.push(Some(Column { name: "$if".to_owned(), place: ("if", None), ty, is_required: false }));
        self
    }

    pub(super) fn verbatim(mut self, is_verbatim: bool) -> Self {
        self.dialect.is_verbatim = is_verbatim;
        self
    }

    pub(super) fn table(&self) -> Option<&str> {
        self.empty["table"].as_str()
    }

    pub(super) fn header(&self) -> Vec<String> {
        self.columns.iter().flatten().map(|column| guarded(&column.name)).collect()
    }

    pub(super) fn cells(&self, item: &Value) -> Result<Vec<String>, String> {
        if item.get("raw_key").is_some() {
            return Err("a row is too large for CSV, or does not have the type of its table: use JSON lines".to_owned());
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
    pub(super) fn named(
        &self,
        header: &[Cell],
        separator: char,
        is_dropped: impl Fn(&str) -> bool,
        doubts: &mut Vec<String>,
    ) -> Result<Self, String> {
        let all: Vec<_> = self.columns.iter().flatten().collect();
        let names: Vec<_> = header.iter().map(|cell| name_in(cell).to_owned()).collect();
        let mut columns = Vec::<Option<Column>>::new();
        let mut missing = all.clone();
        let mut unknown = Vec::new();
        for name in &names {
            let column = find_spelled(&all, |column| &column.name, name).copied();
            match column {
                Some(column) => {
                    let position = missing.iter().position(|it| it.name == column.name);
                    missing.remove(position.ok_or_else(|| format!("there are two columns {}", quoted(&column.name)))?);
                }
                None if name.is_empty() || is_dropped(name) => {}
                None => unknown.push(name),
            }
            columns.push(column.cloned());
        }

        // An unknown name might be a misspelling of a missing one.
        missing.retain(|column| matches!(column.place.0, "key" | "row"));
        let is_suspect = |name: &str| !missing.is_empty() || name.starts_with('$') || folded(name) == "expiresms";
        if let Some(name) = unknown.iter().find(|name| is_suspect(name)) {
            return Err(format!(
                "the table has no column {}: leave it out with --drop {}.COLUMN, or name one of: {}",
                quoted(name),
                self.table().unwrap_or("TABLE"),
                listed(all.iter().map(|column| &column.name))
            ));
        }
        if let Some(column) = missing.iter().find(|column| column.is_required) {
            return Err(format!("the header lacks the column {}", column.name));
        }
        if !unknown.is_empty() {
            let unknown = listed(unknown.iter().map(|name| quoted(name)));
            doubts.push(format!("the table lacks these columns, which are left out: {unknown}"));
        }
        if !missing.is_empty() {
            let missing = listed(missing.iter().map(|column| &column.name));
            doubts.push(format!("the file lacks these fields, which are reset in each imported row: {missing}"));
        }

        let is_export = names.iter().any(|name| name == EXPIRES);
        let dialect = Dialect { is_export, has_decimal_comma: separator == ';', ..self.dialect };
        Ok(Self { empty: self.empty.clone(), columns, names, dialect })
    }

    fn check_shape(&self, cells: &[Cell], doubts: &mut Vec<String>) -> Result<(), String> {
        let named = self.names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
        if !(named..=self.names.len()).contains(&cells.len()) {
            let advice =
                if cells.len() < named { "" } else { ": put quotes around a cell that contains the separator" };
            return Err(format!("it has {} cells, but the header has {}{advice}", cells.len(), self.names.len()));
        }
        if cells.iter().zip(&self.names).all(|(cell, name)| name_in(cell) == name) {
            return Err("it repeats the header: remove it, or import each file by itself".to_owned());
        }

        for (at, Cell { text, .. }) in cells.iter().enumerate().filter(|(at, _)| self.names[*at].is_empty()) {
            if at == 0 && text.parse::<u64>().is_ok() {
                doubts.push("the first column has no name, so it is taken for row numbers and left out".to_owned());
            } else if !text.is_empty() {
                return Err(format!("column {} has a value, but no name in the header", at + 1));
            }
        }

        let is_json = |column: &Option<Column>| column.as_ref().is_some_and(|column| !column.is_text());
        let json = self.columns.iter().zip(cells).filter(|(column, _)| is_json(column)).map(|(_, cell)| &*cell.text);
        check_complexity(json).map_err(|error| error.to_string())
    }

    /// The item of a record, as a line of JSON has it.
    pub(super) fn item(&self, cells: &[Cell], doubts: &mut Vec<String>) -> Result<Value, String> {
        self.check_shape(cells, doubts)?;
        let mut item = self.empty.clone();
        for (column, cell) in self.columns.iter().zip(cells).filter_map(|(column, cell)| Some((column.as_ref()?, cell)))
        {
            doubts.extend(column.doubt(cell, self.dialect).map(|doubt| format!("column {}: {doubt}", column.name)));
            let value = column.value(cell, self.dialect);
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

    fn is_text(&self) -> bool {
        let (ty, _) = self.plain_type();
        matches!(ty, DataType::String | DataType::Char) || ty.is_bytes()
    }

    /// How the author of a cell might have meant it otherwise than it is read.
    fn doubt(&self, Cell { text, is_quoted }: &Cell, dialect: Dialect) -> Option<&'static str> {
        let (_, is_optional) = self.plain_type();
        Some(match &**text {
            _ if !self.is_text() => return None,
            "\\N" | "NULL" if is_optional && !is_quoted => {
                "\\N and NULL are read as text: for none, leave the cell empty"
            }
            _ if dialect.is_verbatim && dialect.is_export && unguarded(text) != text => {
                "a leading apostrophe is kept: if an export has added it, leave out --verbatim"
            }
            _ if dialect.is_verbatim => return None,
            "" if *is_quoted && is_optional => "\"\" is read as none: if it is the empty string, pass --verbatim",
            _ if !is_quoted && text.starts_with(' ') => {
                "a space after the separator is kept, and so are quotes after it"
            }
            _ if !dialect.is_export && unguarded(text) != text => {
                "a leading apostrophe is removed: if it is part of the text, pass --verbatim"
            }
            _ => return None,
        })
    }

    /// Returns `None` if the column's default applies.
    fn value(&self, cell: &Cell, dialect: Dialect) -> Result<Option<Value>, String> {
        if self.is_text() {
            return self.text(cell, dialect).map(Some);
        }
        let (ty, is_optional) = self.plain_type();
        let text = unguarded(cell.text.trim());
        let is_any_of = |words: [&str; 3]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
        Ok(Some(match ty {
            _ if text.is_empty() && is_optional => Value::Null,
            _ if text.is_empty() && !self.is_required => return Ok(None),
            DataType::List(_) | DataType::Map(..) if text.is_empty() => json!([]),
            _ if text.is_empty() => return Err(format!("it is empty; expected {ty}")),
            DataType::Bool if is_any_of(["true", "t", "1"]) => json!(true),
            DataType::Bool if is_any_of(["false", "f", "0"]) => json!(false),
            DataType::Bool => return Err(format!("expected true or false, but got {}", quoted(text))),
            DataType::F32 | DataType::F64 => float(text, dialect.has_decimal_comma)?,
            DataType::Variant(cases) if !text.starts_with('{') => {
                json!(find_spelled(cases, |case| &case.name, text).map_or(text, |case| &case.name))
            }
            _ if ty.is_integer() => integer(text)?,
            _ => serde_json::from_str(text).map_err(|error| {
                format!("expected {ty} in JSON, as from to_json in PostgreSQL or json.dumps in Python: {error}")
            })?,
        }))
    }

    fn text(&self, Cell { text, is_quoted }: &Cell, dialect: Dialect) -> Result<Value, String> {
        let (ty, is_optional) = self.plain_type();
        let is_missing = text.is_empty() && !(*is_quoted && dialect.is_verbatim);
        // PostgreSQL's form of bytes.
        let hex = text.strip_prefix("\\x").filter(|_| ty.is_bytes());
        match hex.and_then(|hex| HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok()) {
            Some(bytes) => Ok(json!(BASE64.encode(&bytes))),
            None if is_missing && is_optional => Ok(Value::Null),
            None if is_missing && self.place.0 == "key" => {
                Err("it is empty: if the key is the empty string, write ', or \"\" with --verbatim".to_owned())
            }
            None if dialect.is_verbatim => Ok(json!(text)),
            None if *ty == DataType::String && is_rounded(text) => {
                Err(format!("{text} looks like a number that a spreadsheet has rounded: if it is text, write '{text}"))
            }
            None => Ok(json!(unguarded(text))),
        }
    }
}

/// The name in a cell of a header. That of a file which was appended to another still has its byte order mark.
fn name_in(cell: &Cell) -> &str {
    unguarded(cell.text.trim_start_matches('\u{feff}').trim())
}

/// Finds the candidate with this name, or else the only one that is spelled alike, as `is_paid` is for `isPaid`.
fn find_spelled<'a, T>(candidates: &'a [T], name_of: impl Fn(&T) -> &str, name: &str) -> Option<&'a T> {
    candidates.iter().find(|it| name_of(it) == name).or_else(|| {
        let name = folded(name);
        let mut alike = candidates.iter().filter(|it| !name.is_empty() && folded(name_of(it)) == name);
        alike.next().filter(|_| alike.next().is_none())
    })
}

fn folded(name: &str) -> String {
    name.to_lowercase().replace(['-', '_', ' '], "")
}

fn integer(text: &str) -> Result<Value, String> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(text.parse::<u64>().map_or_else(|_| json!(text), |number| json!(number)));
    }
    // pandas turns a column with a missing value into floats. Three zeros could be thousands.
    if let Some((whole, "0" | "00")) = text.split_once(['.', ','])
        && let Ok(number) = whole.parse::<i64>()
    {
        if number.unsigned_abs() > MAX_EXACT_INTEGER {
            return Err(format!("{text} was saved as a float, which may have rounded it: save the column as integers"));
        }
        return Ok(json!(number));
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
    let is_grouped =
        |(whole, rest): (&str, &str)| (1..=3).contains(&whole.len()) && !whole.starts_with('0') && rest.len() == 3;
    let is_ambiguous = has_decimal_comma && text.trim_start_matches(['-', '+']).split_once('.').is_some_and(is_grouped);
    let plain = if has_decimal_comma { text.replace(',', ".") } else { text.to_owned() };
    match plain.parse::<f64>() {
        Ok(_) if is_ambiguous => Err(format!("the dot in {text} might separate thousands: mark decimals with a comma")),
        Ok(number) if number.is_finite() => Ok(json!(number)),
        Ok(number) if number.is_nan() => Ok(json!("NaN")),
        // With digits, it has overflowed.
        Ok(number) if !text.contains(|it: char| it.is_ascii_digit()) => {
            Ok(json!(if number > 0.0 { "Infinity" } else { "-Infinity" }))
        }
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
