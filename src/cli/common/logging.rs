//! Sets up logging for the commands that run nodes. From then on, one thread writes to standard error for all others.

mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal as _, Write};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;
use std::time::Duration;

use tracing::Metadata;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FormatFields, MakeWriter};

use crate::cli::common::printable::{for_terminal, without_layout_controls};
use crate::server::node::LogFormat;
use crate::util::text::plain;
use queue::{Priority, Queue};

/// How long an error, a panic or the end of the process waits for the reader of standard error.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The target of the warning about dropped lines. No filter hides it.
const GAP_TARGET: &str = "zraft::log_gap";

/// Set once a thread serves it.
static QUEUE: OnceLock<Queue> = OnceLock::new();

/// Logs to standard error, filtered by `ZRAFT_LOG` or else by `default`.
pub(in crate::cli) fn log(default: &str, format: LogFormat) {
    let variable = std::env::var("ZRAFT_LOG").ok();
    let filter = variable.and_then(|text| tracing_subscriber::EnvFilter::try_new(plain(&text)).ok());
    let filter = filter.unwrap_or_else(|| default.into());
    let filter = filter.add_directive(format!("{GAP_TARGET}=warn").parse().expect("a valid directive"));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(LogWriter(Priority::Normal));
    let installed = match format {
        LogFormat::Text => log.with_ansi(io::stderr().is_terminal()).fmt_fields(EscapedFields).try_init(),
        LogFormat::Json => log.json().flatten_event(true).with_span_list(false).try_init(),
    };
    // Logging is already on if several commands run in one process.
    if installed.is_err() {
        return;
    }

    match std::thread::Builder::new().name("zraft-stderr".to_owned()).spawn(|| write_lines(QUEUE.wait())) {
        Ok(_) => {
            QUEUE.get_or_init(Queue::default);
            std::panic::set_hook(Box::new(report_panic));
        }
        Err(error) => tracing::warn!(%error, "the system refused a thread, so logging can block"),
    }
}

/// Prints a line to standard error, after all that has been logged.
pub(super) fn print_line(text: &str) {
    write(format!("{text}\n").as_bytes(), Priority::High);
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_TIMEOUT);
    }
}

/// Waits for a bounded time until all that has been logged is written. A slow reader gets at least the last error.
pub(in crate::cli) fn finish() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_TIMEOUT);
        queue.skip_to_end();
        queue.flush(FLUSH_TIMEOUT);
    }
}

fn write(line: &[u8], priority: Priority) {
    match QUEUE.get() {
        Some(queue) => queue.push(line, priority),
        // If standard error is closed, there is nowhere to report that.
        None => drop(io::stderr().write_all(line)),
    }
}

fn write_lines(queue: &Queue) {
    loop {
        queue.write_next(&mut io::stderr(), |lines| {
            tracing::warn!(target: GAP_TARGET, lines, "log lines were dropped: standard error did not take them");
        });
    }
}

/// Replaces the default hook, which could block a thread that must stop its node.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let mut text = format!("thread '{}' {panic}", std::thread::current().name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text.push_str(&format!("\nstack backtrace:\n{backtrace}"));
    }
    print_line(&text);
    // The process ends with its main thread, which does not get to finish the log.
    if std::thread::current().name() == Some("main") {
        finish();
    }
}

/// Takes each formatted event in one write.
#[derive(Clone, Copy)]
struct LogWriter(Priority);

impl MakeWriter<'_> for LogWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        if event.target() == GAP_TARGET { Self(Priority::High) } else { *self }
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // The JSON format leaves the controls of layout in its strings.
        write(without_layout_controls(&String::from_utf8_lossy(line)).as_bytes(), self.0);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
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
