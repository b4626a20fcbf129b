//! The destination, the progress and the report of an export, from a cluster or from a replayed state.

use std::io::{IsTerminal as _, stdout};
use std::path::Path;

use serde_json::json;

use super::arguments::{STANDARD, counted};
use crate::cli::common::output::{Failure, Output, complain, print_text};
use crate::cli::common::progress::Progress;
use crate::tools::data::{Destination, Exported, Exporter, Format, Writer};
use crate::types::Index;

/// The destination that an argument names.
pub(in crate::cli) fn destination(file: &Path) -> Destination<'_> {
    if file == Path::new(STANDARD) { Destination::Stream(print_text) } else { Destination::File(file) }
}

/// Refuses the options that need tables.
pub(in crate::cli) fn check_for_backend(has_filter: bool, format: Format) -> Result<(), Failure> {
    if has_filter || format == Format::Csv {
        return Err(Failure::usage("the cluster runs a backend, which has no tables: export its whole state, as JSON"));
    }
    Ok(())
}

/// Returns a function that shows how far an export has come.
pub(in crate::cli) fn progress() -> impl FnMut(&Exporter) {
    let mut progress = Progress::begin();
    move |exporter: &Exporter| show_count(&mut progress, exporter.writer(), exporter.exported().items)
}

/// Shows the number of written items, unless they appear on the terminal themselves.
pub(super) fn show_count(progress: &mut Progress, writer: &Writer, items: u64) {
    if writer.is_file() || !stdout().is_terminal() {
        progress.show(|| format!("{items} rows and timers"));
    }
}

/// Completes an export, and reports it as of an entry.
pub(in crate::cli) fn finish(exporter: Exporter, index: Index, output: Output) -> Result<(), Failure> {
    let is_file = exporter.writer().is_file();
    let Exported { items, of_sessions, cursor } = exporter.finish()?;

    let mut text = format!("exported {} as of entry {index}", counted(items));
    if of_sessions > 0 {
        text.push_str(&format!(", and left out {of_sessions} that would end with a session"));
    }
    let mut json = json!({ "items": items, "index": index.0, "of_sessions": of_sessions });
    if let Some(cursor) = cursor {
        text.push_str(&format!("\nthe changes of its tables continue after the cursor {cursor}"));
        json["cursor"] = json!(cursor.to_string());
    }
    if is_file {
        output.result(text, &json);
    } else {
        complain(text);
    }
    Ok(())
}
