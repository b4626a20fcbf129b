//! Gives each node its own wall clock. Nodes run under libfaketime, which reads the clock's offset from a file.
//!
//! The monotonic clock, which all timeouts use, is not affected.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// The locations where Debian's `faketime` package installs the library.
const LIBRARIES: [&str; 2] =
    ["/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1", "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1"];

/// The clock of one node.
pub struct Clock {
    library: PathBuf,
    file: PathBuf,
}

impl Clock {
    /// Creates a clock with no offset. Its offset file is stored in `dir`.
    pub fn new(dir: &Path, node: usize) -> Result<Self, String> {
        let library = LIBRARIES.iter().map(Path::new).find(|path| path.exists());
        let library = library.ok_or("libfaketime is needed for clocks that jump: install the package faketime")?;
        let clock = Self { library: library.to_owned(), file: dir.join(format!("clock-{node}")) };
        clock.set(0)?;
        Ok(clock)
    }

    /// Sets the clock's offset from real time. The node picks it up within a second.
    pub fn set(&self, offset_seconds: i64) -> Result<(), String> {
        // The node can read the file at any time, so replace it atomically.
        let new = self.file.with_extension("new");
        let written = fs::write(&new, format!("{offset_seconds:+}\n")).and_then(|()| fs::rename(&new, &self.file));
        written.map_err(|error| format!("{}: {error}", self.file.display()))
    }

    /// Returns the environment variables that make a process use this clock.
    pub fn environment(&self) -> Vec<String> {
        vec![
            format!("LD_PRELOAD={}", self.library.display()),
            format!("FAKETIME_TIMESTAMP_FILE={}", self.file.display()),
            "FAKETIME_CACHE_DURATION=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
            // Leave file timestamps alone, and do not share memory between processes.
            "NO_FAKE_STAT=1".to_owned(),
            "FAKETIME_DISABLE_SHM=1".to_owned(),
        ]
    }

    /// Returns the environment variables that give a process a fixed offset from real time, such as `-30d`.
    pub fn environment_at(&self, offset: &str) -> Vec<String> {
        vec![format!("LD_PRELOAD={}", self.library.display()), format!("FAKETIME={offset}")]
    }
}

/// Returns the real time, in seconds since the Unix epoch.
pub fn seconds_now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed()
}

/// Returns whether `log` has a line with a timestamp close to `seconds` since the Unix epoch.
pub fn has_time(log: &str, seconds: i64) -> bool {
    let mut times = log.lines().filter_map(|line| line.split_whitespace().next()).filter_map(seconds_since_1970);
    // The line might date from the start of the fault.
    times.any(|time| (time - seconds).abs() < 50)
}

/// Parses the timestamp of a log line, such as `2026-01-31T12:00:00.000000Z`.
fn seconds_since_1970(stamp: &str) -> Option<i64> {
    let (date, time) = stamp.strip_suffix('Z')?.split_once('T')?;
    let numbers =
        |text: &str, separator| text.split(separator).map(|part| part.parse::<f64>().ok()).collect::<Option<Vec<_>>>();
    let (date, time) = (numbers(date, '-')?, numbers(time, ':')?);
    let ([year, month, day], [hours, minutes, seconds]) =
        (<[f64; 3]>::try_from(date).ok()?, <[f64; 3]>::try_from(time).ok()?);
    // Years begin in March here, so that a leap day is the last day of its year.
    let (year, month) = if month > 2.0 { (year, month - 3.0) } else { (year - 1.0, month + 9.0) };
    let leap_days = (year / 4.0).floor() - (year / 100.0).floor() + (year / 400.0).floor();
    let days = year * 365.0 + leap_days + ((month * 153.0 + 2.0) / 5.0).floor() + day - 1.0 - 719_468.0;
    Some((days * 86_400.0 + hours * 3_600.0 + minutes * 60.0 + seconds) as i64)
}
