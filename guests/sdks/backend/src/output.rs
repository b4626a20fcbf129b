//! What a backend says to the nodes: its log messages, and its panics.

/// The importance of a message of [`log!`](crate::log!). By default, a node logs all but `Debug`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum LogLevel {
    /// Details for the author.
    Debug,
    /// An ordinary event.
    Info,
    /// Something that an operator should look at.
    Warn,
    /// A failure.
    Error,
}

/// Writes a message to the log of each node that runs the call. [`log!`](crate::log!) also formats it.
#[cfg(target_arch = "wasm32")]
pub fn log(level: LogLevel, message: &str) {
    use crate::bindings::imports::zraft::backend::logging::{self, Level};

    let level = match level {
        LogLevel::Debug => Level::Debug,
        LogLevel::Info => Level::Info,
        LogLevel::Warn => Level::Warn,
        LogLevel::Error => Level::Error,
    };
    logging::log(level, message);
}

/// Writes a message to the log of each node that runs the call. [`log!`](crate::log!) also formats it.
#[cfg(not(target_arch = "wasm32"))]
pub fn log(level: LogLevel, message: &str) {
    eprintln!("{level:?}: {message}");
}

/// On this target the standard library has no standard error, so a panic would trap without its message.
#[cfg(all(target_arch = "wasm32", target_os = "unknown"))]
pub(crate) fn report_panics() {
    /// WASI's limit for one write.
    const MAX_WRITE_BYTES: usize = 4096;

    std::panic::set_hook(Box::new(|panic| {
        // Nodes recognize a panic by the words that the standard library prints.
        let text = format!("thread 'main' {panic}\n");
        let stderr = crate::bindings::panics::wasi::cli::stderr::get_stderr();
        for chunk in text.as_bytes().chunks(MAX_WRITE_BYTES) {
            // The instance is about to end, whatever happens.
            let _ = stderr.blocking_write_and_flush(chunk);
        }
    }));
}
