//! Formats sizes and times for people.

use std::time::{Duration, SystemTime};

use chrono::{DateTime, Datelike as _, Utc};

/// Formats a number of bytes in the unit that needs the fewest digits.
pub(in crate::cli) fn size(bytes: u64) -> String {
    if bytes < 1024 {
        return format!("{bytes} bytes");
    }
    let mut value = bytes as f64;
    for unit in ["KiB", "MiB", "GiB"] {
        value /= 1024.0;
        if value < 1024.0 {
            return format!("{value:.1} {unit}");
        }
    }
    format!("{:.1} TiB", value / 1024.0)
}

/// Formats milliseconds in the syntax of flags, using the largest unit that is exact.
pub(in crate::cli) fn exact_time(ms: u64) -> String {
    let days = (ms > 86_400_000).then_some(("d", 86_400_000));
    let mut units = days.into_iter().chain([("h", 3_600_000), ("min", 60_000), ("s", 1_000)]);
    let (unit, unit_ms) = units.find(|(_, unit_ms)| ms.is_multiple_of(*unit_ms)).unwrap_or(("ms", 1));
    format!("{}{unit}", ms / unit_ms)
}

/// Formats the time that has passed since an instant.
pub(in crate::cli) fn age(then: SystemTime, now: SystemTime) -> String {
    now.duration_since(then).map_or("in the future".to_owned(), ago)
}

/// Formats a duration as a time in the past.
pub(in crate::cli) fn ago(since: Duration) -> String {
    match since.as_secs() {
        seconds @ 0..60 => format!("{seconds} s ago"),
        seconds @ 60..3_600 => format!("{} min ago", seconds / 60),
        seconds @ 3_600..172_800 => format!("{} h ago", seconds / 3_600),
        seconds => format!("{} days ago", seconds / 86_400),
    }
}

/// Formats milliseconds since the Unix epoch as an RFC 3339 timestamp in UTC.
pub(in crate::cli) fn utc(unix_ms: u64) -> String {
    // A timer can be due after the last year that chrono has. The calendar repeats every 400 years.
    const CYCLE_MS: u64 = (400 * 365 + 97) * 86_400_000;
    let time = DateTime::<Utc>::UNIX_EPOCH + Duration::from_millis(unix_ms % CYCLE_MS);
    let year = u64::from(time.year().unsigned_abs()) + unix_ms / CYCLE_MS * 400;
    format!("{year:04}-{}", time.format("%m-%dT%H:%M:%S%.3fZ"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_follow_the_calendar() {
        // Compared with `date -u -d @N`.
        for (seconds, expected) in [
            (0, "1970-01-01T00:00:00"),
            (951_827_696, "2000-02-29T12:34:56"),
            (1_709_251_199, "2024-02-29T23:59:59"),
            (1_735_689_599, "2024-12-31T23:59:59"),
            (4_107_542_400, "2100-03-01T00:00:00"),
            (253_402_300_800, "10000-01-01T00:00:00"),
        ] {
            assert_eq!(utc(seconds * 1000 + 7), format!("{expected}.007Z"));
        }
        assert_eq!(utc(u64::MAX).len(), "584556019-04-03T14:25:51.615Z".len());
    }

    #[test]
    fn sizes_and_ages_have_few_digits() {
        let sizes = [0, 1023, 1024, 1536, 5 << 20, 3 << 40, u64::MAX].map(size);
        assert_eq!(sizes[..6], ["0 bytes", "1023 bytes", "1.0 KiB", "1.5 KiB", "5.0 MiB", "3.0 TiB"]);
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(10_000_000);
        let ages = [0, 59, 60, 7_200, 172_800].map(|seconds| age(now - Duration::from_secs(seconds), now));
        assert_eq!(ages, ["0 s ago", "59 s ago", "1 min ago", "2 h ago", "2 days ago"]);
        assert_eq!(age(now + Duration::from_secs(1), now), "in the future");
        assert_eq!([86_400_000, 600_000, 121_000, 120_001].map(exact_time), ["24h", "10min", "121s", "120001ms"]);
    }
}
