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
    use crate::imports::zraft::backend::logging::{self, Level};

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
        let stderr = wasi::wasi::cli::stderr::get_stderr();
        for chunk in text.as_bytes().chunks(MAX_WRITE_BYTES) {
            // The instance is about to end, whatever happens.
            let _ = stderr.blocking_write_and_flush(chunk);
        }
    }));
}

#[cfg(all(target_arch = "wasm32", target_os = "unknown"))]
#[allow(missing_docs, clippy::all)]
mod wasi {
    wit_bindgen::generate!({
        path: [],
        inline: "
            package zraft:panics;

            world panics {
                import wasi:cli/stderr@0.2.0;
            }

            package wasi:io@0.2.0 {
                interface error {
                    resource error;
                }
                interface streams {
                    use error.{error};
                    variant stream-error { last-operation-failed(error), closed }
                    resource output-stream {
                        blocking-write-and-flush: func(contents: list<u8>) -> result<_, stream-error>;
                    }
                }
            }

            package wasi:cli@0.2.0 {
                interface stderr {
                    use wasi:io/streams@0.2.0.{output-stream};
                    get-stderr: func() -> output-stream;
                }
            }
        ",
        world: "zraft:panics/panics",
        runtime_path: "wit_bindgen::rt",
        generate_all,
    });
}
