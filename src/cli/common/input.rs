//! Reads the data that command-line arguments refer to.

use std::ffi::OsString;
use std::io::Read as _;

use crate::cli::common::output::Failure;
use crate::sys::process::argument_bytes;

/// Returns an argument's bytes, or standard input if it is `-`.
pub(in crate::cli) fn bytes_of(argument: OsString) -> Result<Vec<u8>, Failure> {
    if argument != "-" {
        return Ok(argument_bytes(argument));
    }
    let mut data = Vec::new();
    let read = std::io::stdin().read_to_end(&mut data);
    read.map_err(|error| Failure::failed(format!("cannot read standard input: {error}")))?;
    Ok(data)
}
