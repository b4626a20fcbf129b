//! Reads the data that command-line arguments refer to, and the answers to questions.

use std::ffi::OsString;
use std::io::{IsTerminal as _, Read as _, stderr, stdin};

use crate::cli::common::output::{Failure, complain};
use crate::sys::process::argument_bytes;
use crate::util::task;

/// Returns an argument's bytes, or standard input if it is `-`.
pub(in crate::cli) fn bytes_of(argument: OsString) -> Result<Vec<u8>, Failure> {
    if argument != "-" {
        return Ok(argument_bytes(argument));
    }
    let mut data = Vec::new();
    let read = stdin().read_to_end(&mut data);
    read.map_err(|error| Failure::failed(format!("cannot read standard input: {error}")))?;
    Ok(data)
}

/// Asks whether to continue, unless there is no terminal to answer from.
pub(in crate::cli) async fn confirm(question: &str) -> Result<(), Failure> {
    if !stdin().is_terminal() || !stderr().is_terminal() {
        return Ok(());
    }

    let prompt = format!("{question} [y/N]");
    // The connections must stay alive meanwhile. Questions about several clusters take turns for the input.
    let ask = move || {
        let mut lines = stdin().lines();
        complain(prompt);
        lines.next()?.ok()
    };
    let answer = task::spawn_blocking(ask).await.ok().flatten();
    match answer.unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::failed("nothing was changed")),
    }
}
