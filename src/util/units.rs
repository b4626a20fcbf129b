//! The one grammar of durations and sizes, for flags, environment variables and configuration files.
//!
//! A text that people read in two ways is refused, because a wrong guess can delete an archive's history.

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// The names of each unit, and its value.
type Units = [(&'static [&'static str], u64)];

/// In milliseconds.
const TIMES: &Units = &[
    (&["ms", "millisecond", "milliseconds"], 1),
    (&["s", "sec", "secs", "second", "seconds"], 1_000),
    (&["m", "min", "mins", "minute", "minutes"], MINUTE_MS),
    (&["h", "hr", "hrs", "hour", "hours"], HOUR_MS),
    (&["d", "day", "days"], 24 * HOUR_MS),
    (&["w", "week", "weeks"], 7 * 24 * HOUR_MS),
];

const CALENDAR_UNITS: [&str; 10] = ["mo", "mos", "mon", "month", "months", "y", "yr", "yrs", "year", "years"];

/// In bytes. Single letters are binary units, as in systemd.
const SIZES: &Units = &[
    (&["", "b", "byte", "bytes"], 1),
    (&["k", "ki", "kib"], 1 << 10),
    (&["m", "mi", "mib"], 1 << 20),
    (&["g", "gi", "gib"], 1 << 30),
    (&["t", "ti", "tib"], 1 << 40),
    (&["kb"], 1_000),
    (&["mb"], 1_000_000),
    (&["gb"], 1_000_000_000),
    (&["tb"], 1_000_000_000_000),
];

/// An `f64` represents every integer up to this value exactly.
const MAX_ROUNDED: f64 = (1_u64 << 53) as f64;

/// Why a text is not a duration or a size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnitError {
    #[error("write a number with a unit, such as \"500ms\", \"90min\", \"12h\" or \"7d\"")]
    NotDuration,
    #[error("write bytes (67108864) or a unit (\"64MiB\")")]
    NotSize,
    #[error("M could mean minutes or months: write min for minutes, or a number of days, such as 180d")]
    MinutesOrMonths,
    #[error("months and years have no fixed length: write a number of days, such as 180d")]
    CalendarUnit,
    #[error("the point could separate thousands: leave it out, or write fewer decimals")]
    Grouped,
    #[error("it is too large")]
    TooLarge,
}

/// Parses a duration such as `7d`, `90 minutes`, `1.5h` or `a day and 2 hours` into milliseconds.
pub(crate) fn duration(text: &str) -> Result<u64, UnitError> {
    let words = text.split(|c: char| c.is_whitespace() || c == ',');
    let words = words.filter_map(|word| match word.to_ascii_lowercase().as_str() {
        "" | "and" => None,
        "a" | "an" => Some("1"),
        _ => Some(word),
    });
    let text = words.collect::<Vec<_>>().join(" ");

    let mut rest = text.as_str();
    let mut total_ms = 0_u64;
    let mut follows_hours = false;
    loop {
        let (number, unit, after) = split_term(rest);
        if unit == "M" && !follows_hours {
            return Err(UnitError::MinutesOrMonths);
        }
        if is_among(unit, &CALENDAR_UNITS) {
            return Err(UnitError::CalendarUnit);
        }
        let unit_ms = value_of(unit, TIMES).ok_or(UnitError::NotDuration)?;
        let term_ms = scale(number, unit_ms, UnitError::NotDuration)?;
        total_ms = total_ms.checked_add(term_ms).ok_or(UnitError::TooLarge)?;

        if after.is_empty() {
            return Ok(total_ms);
        }
        follows_hours = unit_ms == HOUR_MS;
        rest = after;
    }
}

/// Like [`duration`], but a number without a unit is milliseconds.
pub(crate) fn millis(text: &str) -> Result<u64, UnitError> {
    integer(text).map_or_else(|| duration(text), Ok)
}

/// Parses a size such as `4096`, `64MiB` or `1.5 GB` into bytes.
pub(crate) fn size(text: &str) -> Result<u64, UnitError> {
    let (number, unit, "") = split_term(text) else { return Err(UnitError::NotSize) };
    scale(number, value_of(unit, SIZES).ok_or(UnitError::NotSize)?, UnitError::NotSize)
}

/// Parses an integer whose digits can be grouped by underscores.
pub(crate) fn integer(text: &str) -> Option<u64> {
    text.replace('_', "").parse().ok()
}

/// Splits a text into its first number, that number's unit, and the rest.
fn split_term(text: &str) -> (&str, &str, &str) {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.' || c == '_';
    let (number, rest) = text.split_at(text.find(|c| !is_numeric(c)).unwrap_or(text.len()));
    let (unit, rest) = rest.split_at(rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len()));
    (number, unit.trim(), rest)
}

fn is_among(unit: &str, names: &[&str]) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(unit))
}

fn value_of(unit: &str, units: &Units) -> Option<u64> {
    units.iter().find(|(names, _)| is_among(unit, names)).map(|(_, value)| *value)
}

/// Multiplies a number by its unit. The smallest unit has no fractions.
fn scale(number: &str, unit: u64, malformed: UnitError) -> Result<u64, UnitError> {
    if let Some(whole) = integer(number) {
        return whole.checked_mul(unit).ok_or(UnitError::TooLarge);
    }
    let value = number.replace('_', "").parse::<f64>().map_err(|_| malformed)? * unit as f64;
    if value >= MAX_ROUNDED {
        return Err(UnitError::TooLarge);
    }
    if may_be_grouped(number) {
        return Err(UnitError::Grouped);
    }
    if unit == 1 { Err(malformed) } else { Ok(value.round() as u64) }
}

/// Whether the point could be a thousands separator. 1.500 means different numbers in different locales.
fn may_be_grouped(number: &str) -> bool {
    number
        .split_once('.')
        .is_some_and(|(whole, rest)| (1..=3).contains(&whole.len()) && whole != "0" && rest.len() == 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_many_spellings() {
        for text in ["90m", "90 Minutes", "1.5h", "1h30m", "1H30M", "1 h,\u{a0}30 min", "an hour and 1_800s", "0.0625d"]
        {
            assert_eq!([duration(text), millis(text)], [Ok(90 * MINUTE_MS); 2], "{text}");
        }
        assert_eq!([duration("500"), millis("500")], [Err(UnitError::NotDuration), Ok(500)]);
        assert_eq!(duration("1772371800.125s"), Ok(1_772_371_800_125));
    }

    #[test]
    fn ambiguous_and_oversized_durations_are_refused() {
        for (texts, error) in [
            (&["6M", "1 M", "2w6M"][..], UnitError::MinutesOrMonths),
            (&["6mo", "1y", "a year"], UnitError::CalendarUnit),
            (&["1.500s"], UnitError::Grouped),
            (&["99999999999999w", "99999999999999999999s", "18446744073709551615ms 1ms"], UnitError::TooLarge),
            (&["", "h", "-1s", "1,5h", "1 30min", "1h30", "1.2.3s", "1.5", "64MiB", "5é"], UnitError::NotDuration),
        ] {
            texts.iter().for_each(|text| assert_eq!(millis(text), Err(error), "{text}"));
        }
    }

    #[test]
    fn a_size_is_one_number_with_an_optional_unit() {
        assert_eq!(["1_572_864", "1.5M", "1536Ki", "1.5 mib"].map(size), [Ok(3 << 19); 4]);
        assert_eq!(["", "1,5G", "1G 5M", "1.5", "5s"].map(size), [Err(UnitError::NotSize); 5]);
        assert_eq!(size("1.024MB"), Err(UnitError::Grouped));
    }
}
