//! The records of CSV (RFC 4180), with the separators that spreadsheets use.
//!
//! The crate `csv` accepts any input by design: after a quote that is not closed, it takes the rest of the file as one
//! cell, without a limit. An import must refuse that.

use std::io::Read;

use super::lines::Lines;
use crate::description::MAX_LINE_BYTES;

const SEPARATORS: [char; 3] = [',', ';', '\t'];

/// Maximum number of cells in a record, which is that of Excel.
const MAX_CELLS: usize = 16_384;

#[derive(Default)]
pub(super) struct Cell {
    pub(super) text: String,
    pub(super) is_quoted: bool,
}

/// Appends a record. It also quotes what a spreadsheet with another separator would split.
pub(super) fn write_record(cells: &[String], separator: char, out: &mut String) {
    for (at, cell) in cells.iter().enumerate() {
        out.extend((at > 0).then_some(separator));
        match cell.contains(SEPARATORS) || cell.contains(['"', '\r', '\n']) || cell.trim() != cell {
            true => out.extend(["\"", &cell.replace('"', "\"\""), "\""]),
            false => out.push_str(cell),
        }
    }
    out.push('\n');
}

/// Reads the header, and returns it with the separator that it uses.
pub(super) fn read_header(lines: &mut Lines<impl Read>) -> Result<(Vec<Cell>, char), String> {
    let mut stated = None;
    loop {
        let line = lines.next()?.ok_or("the file is empty: it needs a header with the names of the columns")?;
        // Excel reads and sometimes writes such a line.
        if let Some(separator) = line.trim_start_matches('"').strip_prefix("sep=").filter(|_| stated.is_none()) {
            stated = separator.chars().next();
        } else if !line.trim().is_empty() {
            let separator = stated.or_else(|| line.chars().find(|char| SEPARATORS.contains(char))).unwrap_or(',');
            return Ok((read_record(line, separator, lines)?, separator));
        }
    }
}

/// Parses the record that begins with `line`, and continues in `lines` while a quote is open.
pub(super) fn read_record(
    mut line: String,
    separator: char,
    lines: &mut Lines<impl Read>,
) -> Result<Vec<Cell>, String> {
    #[derive(Clone, Copy, PartialEq)]
    enum State {
        Start,
        Plain,
        Quoted,
        AfterQuote,
    }
    let mut cells = Vec::new();
    let mut cell = Cell::default();
    let mut state = State::Start;
    let mut bytes = 0;
    loop {
        for char in line.chars() {
            state = match (state, char) {
                (State::Start, '"') => {
                    cell.is_quoted = true;
                    State::Quoted
                }
                (State::Quoted, '"') => State::AfterQuote,
                (State::Quoted, _) | (State::AfterQuote, '"') => {
                    cell.text.push(char);
                    State::Quoted
                }
                (_, '\r' | '\n') => break,
                _ if cells.len() >= MAX_CELLS => return Err(format!("it has more than {MAX_CELLS} cells")),
                _ if char == separator => {
                    cells.push(std::mem::take(&mut cell));
                    State::Start
                }
                (State::AfterQuote, _) => {
                    let column = cells.len() + 1;
                    return Err(format!("text follows the closing quote in column {column}: double a quote in a cell"));
                }
                _ => {
                    cell.text.push(char);
                    State::Plain
                }
            };
        }
        if state != State::Quoted {
            cells.push(cell);
            return Ok(cells);
        }
        bytes += line.len();
        let not_closed = || format!("the quote in column {} is not closed", cells.len() + 1);
        line = lines.next()?.filter(|_| bytes <= MAX_LINE_BYTES).ok_or_else(not_closed)?;
    }
}
