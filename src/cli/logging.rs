//! Sets up logging for the commands that run nodes.

use crate::node::LogFormat;

/// Logs to standard error, filtered by `ZRAFT_LOG` or else by `default`.
pub(super) fn log(default: &str, format: LogFormat) {
    let filter = tracing_subscriber::EnvFilter::try_from_env("ZRAFT_LOG").unwrap_or_else(|_| default.into());
    let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // Fails if logging is already on, because several commands run in one process.
    let _ = match format {
        LogFormat::Text => log.with_ansi(is_terminal).try_init(),
        LogFormat::Json => log.json().flatten_event(true).with_span_list(false).try_init(),
    };
}
