//! Reads the data that command-line arguments refer to, and the answers to questions.

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal as _, Read, Take, stderr, stdin};

use serde::de::IgnoredAny;

use crate::cli::common::output::{Failure, complain};
use crate::protocol::MAX_DATA_BYTES;
use crate::sys::process::argument_bytes;
use crate::util::{task, text_file};

/// Well above [`MAX_DATA_BYTES`], since JSON can be much longer than the call that it describes.
const MAX_INPUT_BYTES: usize = 16 << 20;

/// Returns an argument's bytes, or standard input if it is `-`.
pub(in crate::cli) fn bytes_of(argument: OsString) -> Result<Vec<u8>, Failure> {
    if argument != "-" {
        return Ok(argument_bytes(argument));
    }
    read_bounded(stdin(), |input, data| input.read_to_end(data))
}

/// Reads a line without its ending, or returns `None` at the end of the input.
pub(in crate::cli) fn next_line(input: &mut impl BufRead) -> Result<Option<String>, Failure> {
    let data = read_bounded(input, |input, data| input.read_until(b'\n', data))?;
    if data.is_empty() {
        return Ok(None);
    }

    let line = String::from_utf8(data).ok().filter(|line| !line.contains('\0'));
    let line = line.ok_or_else(|| Failure::usage("standard input is not UTF-8: save it as UTF-8"))?;
    Ok(Some(line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned()))
}

fn read_bounded<R: Read>(
    input: R,
    read: impl FnOnce(&mut Take<R>, &mut Vec<u8>) -> io::Result<usize>,
) -> Result<Vec<u8>, Failure> {
    let mut data = Vec::new();
    let read = read(&mut input.take(MAX_INPUT_BYTES as u64 + 1), &mut data);
    read.map_err(|error| Failure::failed(format!("cannot read standard input: {error}")))?;

    if data.len() > MAX_INPUT_BYTES {
        return Err(Failure::failed(format!(
            "standard input is too long: its bytes exceed the limit of {MAX_DATA_BYTES} for a command or a query; send the \
             data in pieces"
        )));
    }
    Ok(data)
}

/// Like [`bytes_of`], for a message to a backend. Its bytes stay as they are, since only the backend knows their format.
pub(in crate::cli) fn message_of(argument: OsString) -> Result<Vec<u8>, Failure> {
    let data = bytes_of(argument)?;
    let is_json = |bytes: &[u8]| serde_json::from_slice::<IgnoredAny>(bytes).is_ok();
    let is_structured = |text: String| text.starts_with(['{', '[', '"']) && is_json(text.as_bytes());
    if !is_json(&data) && text_file::decode(&data).is_ok_and(is_structured) {
        complain("warning: this JSON is in UTF-16 or has a byte order mark: save it as UTF-8 without one");
    }
    Ok(data)
}

/// Like [`bytes_of`], for text. A byte order mark tells its encoding.
pub(in crate::cli) fn text_of(argument: OsString) -> Result<Option<String>, Failure> {
    let data = bytes_of(argument)?;
    let has_mark = matches!(data[..], [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    Ok(if has_mark { text_file::decode(&data).ok() } else { String::from_utf8(data).ok() })
}

/// Asks whether to continue, unless there is no terminal to answer from.
pub(in crate::cli) async fn confirm(question: &str) -> Result<(), Failure> {
    if !stdin().is_terminal() || !stderr().is_terminal() {
        return Ok(());
    }

    let prompt = format!("{question} [y/N]");
    // The connections must stay alive meanwhile. Questions about several clusters take turns for the input.
    let ask = move || {
        let mut input = stdin().lock();
        complain(prompt);
        next_line(&mut input).ok()?
    };
    let answer = task::spawn_blocking(ask).await.ok().flatten();
    match answer.unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::failed("nothing was changed")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_windows_saves_them_and_within_a_bound() {
        let mut input = "\u{feff}get a\r\nget b".as_bytes();
        let lines = [(); 3].map(|()| next_line(&mut input).unwrap());
        assert_eq!(lines, [Some("get a".to_owned()), Some("get b".to_owned()), None]);

        assert!(next_line(&mut &b"g\0e\0t\0\n\0"[..]).unwrap_err().to_string().contains("save it as UTF-8"));
        let endless = next_line(&mut io::BufReader::new(io::repeat(b'x'))).unwrap_err();
        assert!(endless.to_string().contains("exceed the limit"), "{endless}");
    }
}
