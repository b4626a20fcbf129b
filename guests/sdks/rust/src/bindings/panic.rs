//! Reports panics on `wasm32-unknown-unknown`, whose standard library discards what it prints.

use std::panic::PanicHookInfo;

/// The most that WASI lets `blocking-write-and-flush` take.
const MAX_WRITE_BYTES: usize = 4096;

/// Prints a panic to standard error as the standard library does on other targets, which is how nodes recognize it.
pub(super) fn report(panic: &PanicHookInfo<'_>) {
    let stderr = wasi::cli::stderr::get_stderr();
    for piece in format!("thread '<unnamed>' {panic}\n").as_bytes().chunks(MAX_WRITE_BYTES) {
        // There is nowhere else to report a failure.
        let _ = stderr.blocking_write_and_flush(piece);
    }
}

wit_bindgen::generate!({
    path: [],
    inline: "
        package zraft:panics;
        world panics { import wasi:cli/stderr@0.2.0; }

        package wasi:cli@0.2.0 {
            interface stderr {
                use wasi:io/streams@0.2.0.{output-stream};
                get-stderr: func() -> output-stream;
            }
        }

        package wasi:io@0.2.0 {
            interface error { resource error; }
            interface streams {
                use error.{error};
                variant stream-error { last-operation-failed(error), closed }
                resource output-stream {
                    blocking-write-and-flush: func(contents: list<u8>) -> result<_, stream-error>;
                }
            }
        }
    ",
    world: "zraft:panics/panics",
    runtime_path: "wit_bindgen::rt",
    generate_all,
});
