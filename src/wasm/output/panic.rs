//! Finds the message of a panic in what a call writes to standard error.
//!
//! Administrators get this message as the refusal of a call, which is replicated. A change to it needs a feature level.

/// The prefixes of Go's panic and fatal error messages. A long stack trace follows them.
pub(in crate::wasm) const GO_MESSAGES: [&str; 2] = ["panic: ", "fatal error: "];

/// Maximum number of lines of a message. Later ones are dropped.
const MAX_PANIC_LINES: usize = 8;

/// A panic of a Rust or Go program, on one line: `src/lib.rs:212: attempt to divide by zero`.
#[derive(Debug)]
pub(in crate::wasm) struct Panic {
    pub(in crate::wasm) message: String,
    lines: usize,
}

impl Panic {
    /// Returns the panic that begins with this line, if any does.
    pub(in crate::wasm) fn begin(line: &str) -> Option<Self> {
        if GO_MESSAGES.iter().any(|start| line.starts_with(start)) {
            return Some(Self { message: line.to_owned(), lines: 1 });
        }
        let (_, place) = line.strip_prefix("thread '")?.split_once(" panicked at ")?;
        let without_column = place.strip_suffix(':').and_then(|place| place.rsplit_once(':'));
        let message = without_column.map_or_else(|| place.to_owned(), |(place, _)| format!("{place}:"));
        Some(Self { message, lines: 1 })
    }

    /// Adds a further line, unless it is Rust's advice on backtraces, which a component cannot follow.
    pub(in crate::wasm) fn extend(&mut self, line: &str) {
        if self.lines < MAX_PANIC_LINES && !line.starts_with("note: run with `RUST_BACKTRACE=") {
            self.lines += 1;
            self.message.push(' ');
            self.message.push_str(line.trim());
        }
    }
}

/// Returns the message of an exception that Python or JavaScript has not caught. Their runtimes print it shortly before
/// this line, and then abort with a message of their own.
pub(in crate::wasm) fn exception<'a>(earlier: &'a [String], line: &str) -> Option<&'a String> {
    match (earlier, line) {
        ([.., message, _], "Python function threw an unexpected exception") | ([.., message], "Stack:") => {
            Some(message)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(stderr: &str) -> Option<String> {
        let mut lines = stderr.lines();
        let mut panic = Panic::begin(lines.next()?)?;
        lines.for_each(|line| panic.extend(line));
        Some(panic.message)
    }

    #[test]
    fn a_message_begins_with_its_place_and_has_no_advice() {
        let rust = "thread '<unnamed>' (1) panicked at src/lib.rs:212:12:\nassertion failed\n  left: 1\n right: 2\n\
                    note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace";
        assert_eq!(message(rust).unwrap(), "src/lib.rs:212: assertion failed left: 1 right: 2");
        assert_eq!(message(&format!("panic: no{}", "\nf()".repeat(99))).unwrap().matches("f()").count(), 7);
        assert_eq!(message("thread 'a' has started"), None);
    }
}
