//! Sets up logging for the commands that run nodes.

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

use crate::cli::common::printable::for_terminal;
use crate::node::LogFormat;

/// Logs to standard error, filtered by `ZRAFT_LOG` or else by `default`.
pub(in crate::cli) fn log(default: &str, format: LogFormat) {
    let filter = tracing_subscriber::EnvFilter::try_from_env("ZRAFT_LOG").unwrap_or_else(|_| default.into());
    let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // Fails if logging is already on, because several commands run in one process.
    let _ = match format {
        LogFormat::Text => log.with_ansi(is_terminal).fmt_fields(EscapedFields).try_init(),
        LogFormat::Json => log.json().flatten_event(true).with_span_list(false).try_init(),
    };
}

/// Formats fields as usual, but escapes their control characters. A field can quote a component, as the reason for a
/// failed call does.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&for_terminal(&text))
    }
}
