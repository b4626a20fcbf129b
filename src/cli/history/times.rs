//! Parses moments and durations as people write them.

use std::path::Path;

use chrono::{DateTime, Days, FixedOffset, Local, MappedLocalTime, NaiveDate, NaiveDateTime, NaiveTime, TimeZone, Utc};

use crate::cli::common::output::Failure;
use crate::tools::history::Point;
use crate::types::Index;
use crate::util::units::{self, UnitError};

const FORMS: &str = "write an entry's index (1234), a time (\"2026-03-01 14:30 +01:00\", \"14:30 UTC\", \"yesterday \
                     14:30\", @1772371800), \"10 minutes ago\" or latest";

/// How far a time may be ahead of this computer's clock, which can differ from the cluster's.
pub(super) const MAX_AHEAD_MS: i64 = 60_000;

/// Parses a moment. A time without a zone is local.
pub(in crate::cli) fn parse_moment(text: &str) -> Result<Point, String> {
    let unknown = std::env::var("TZ").ok().filter(|zone| !is_known_zone(zone));
    let local = unknown.map_or(Ok(&Local), |zone| {
        Err(format!(
            "TZ names an unknown zone, {zone:?}: set it to a name such as Europe/Berlin, or add an offset to the time"
        ))
    });
    moment(text, Utc::now(), local)
}

/// Whether this is a zone of the system's database, or a POSIX rule. For any other, chrono silently uses the system's.
fn is_known_zone(zone: &str) -> bool {
    const DATABASES: [&str; 4] = ["/usr/share/zoneinfo", "/share/zoneinfo", "/etc/zoneinfo", "/usr/share/lib/zoneinfo"];
    let name = zone.trim_start_matches(':');
    is_posix_rule(zone) || ["", "UTC"].contains(&name) || DATABASES.iter().any(|it| Path::new(it).join(name).is_file())
}

/// A rule is a name and an offset. If the name of a summer time follows, so must the two dates on which it changes.
fn is_posix_rule(zone: &str) -> bool {
    let quoted = zone.strip_prefix('<').and_then(|rest| rest.split_once('>'));
    let plain = zone.find(|c: char| !c.is_ascii_alphabetic()).map(|end| zone.split_at(end));
    let Some((name, offset)) = quoted.or(plain) else { return false };
    let offset = offset.strip_prefix(['+', '-']).unwrap_or(offset);
    let hours = offset.split(|c: char| !c.is_ascii_digit()).next().and_then(|hours| hours.parse::<u8>().ok());
    let summer = offset.trim_start_matches(|c: char| c.is_ascii_digit() || c == ':');
    (3..=7).contains(&name.len())
        && hours.is_some_and(|hours| hours < 24)
        && (summer.is_empty() || summer.matches(',').count() == 2)
}

/// Returns where a range ends, unless that is before its start.
pub(super) fn range_end(from: Option<Point>, to: Option<Point>) -> Result<Point, Failure> {
    match from.zip(to) {
        Some((Point::Index(from), Point::Index(to))) if from > to => {}
        Some((Point::Time(from), Point::Time(to))) if from > to => {}
        _ => return Ok(to.unwrap_or(Point::Latest)),
    }
    Err(Failure::usage("--from is later than --to"))
}

/// Parses a duration such as `7d`, `90 minutes`, `1.5h` or `1 day and 2 hours` into milliseconds.
pub(in crate::cli) fn parse_duration(text: &str) -> Result<u64, String> {
    units::duration(text).map_err(|error| error.to_string())
}

/// Undoes what word processors and chat programs do to spaces and hyphens.
fn normalized(text: &str) -> String {
    let text = text.to_lowercase().replace(['\u{2010}', '\u{2011}', '\u{2013}', '\u{2212}'], "-").replace(',', " ");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn moment<Z: TimeZone>(text: &str, now: DateTime<Utc>, local: Result<&Z, String>) -> Result<Point, String> {
    let written = text.trim_end_matches(|c: char| c.is_whitespace() || c == ',');
    let (text, now_ms) = (normalized(text), now.timestamp_millis());
    let time_ms = if matches!(&*text, "latest" | "now") {
        return Ok(Point::Latest);
    } else if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().map(|index| Point::Index(Index(index))).map_err(|_| "no entry has that index".to_owned());
    } else if text.ends_with(" ago") {
        // The case of a unit matters.
        match units::duration(written.trim_end_matches(char::is_alphabetic)) {
            Ok(since_ms) => now_ms.saturating_sub_unsigned(since_ms),
            Err(UnitError::NotDuration) => return Err(FORMS.to_owned()),
            Err(error) => return Err(error.to_string()),
        }
    } else if let Some(seconds) = text.strip_prefix('@') {
        units::duration(&format!("{seconds}s")).ok().and_then(|ms| ms.try_into().ok()).ok_or(FORMS)?
    } else {
        match split_zone(&text)? {
            (rest, Some(zone)) => date_and_time(rest, now, &zone)?,
            (rest, None) => date_and_time(rest, now, local?)?,
        }
    };
    if time_ms > now_ms + MAX_AHEAD_MS {
        let hint = if text.starts_with('@') { "@ takes seconds" } else { "check the zone" };
        return Err(format!("that is {}, which is in the future: {hint}", Point::Time(time_ms.unsigned_abs())));
    }
    Ok(Point::Time(time_ms.max(0).unsigned_abs()))
}

/// Splits off `Z`, `UTC`, `GMT`, or an offset such as `+01:00`, `-0500` or `UTC+1`.
fn split_zone(text: &str) -> Result<(&str, Option<FixedOffset>), String> {
    fn without_utc(text: &str) -> Option<&str> {
        let after_digit =
            text.strip_suffix('z').filter(|rest| rest.ends_with(|c: char| c.is_ascii_digit() || c == ' '));
        ["utc", "gmt"].iter().find_map(|name| text.strip_suffix(name)).or(after_digit).map(str::trim_end)
    }
    if let Some(rest) = without_utc(text) {
        return Ok((rest, FixedOffset::east_opt(0)));
    }
    // The hyphens of a date come before the first colon.
    let Some(sign) =
        text.rfind(['+', '-']).filter(|sign| text[..*sign].contains(':') || text[*sign..].starts_with('+'))
    else {
        return Ok((text, None));
    };
    if !text[..sign].contains([':', ' ']) && sign > 0 && text[sign + 1..].starts_with(|c: char| c.is_ascii_digit()) {
        return Err(
            "in a URL, this + stands for a space: write a space instead, or a time before the offset".to_owned()
        );
    }
    let (rest, offset) = (text[..sign].trim_end(), &text[sign + 1..]);
    if offset.split_once(':').is_some_and(|(hours, minutes)| hours.is_empty() || minutes.len() != 2) {
        return Err(format!("{} is not an offset: write hours and minutes, such as +01:00", &text[sign..]));
    }
    let digits = offset.replace(':', "");
    let number: u16 = digits.parse().map_err(|_| FORMS)?;
    let (hours, minutes) = if digits.len() <= 2 { (number, 0) } else { (number / 100, number % 100) };
    let seconds = (i32::from(hours) * 60 + i32::from(minutes)) * if text[sign..].starts_with('-') { -60 } else { 60 };
    let exists = (-12 * 3_600..=14 * 3_600).contains(&seconds) && [0, 30, 45].contains(&minutes);
    let unknown = || format!("no time zone has the offset {}; a range takes --from and --to", &text[sign..]);
    let zone = FixedOffset::east_opt(seconds).filter(|_| exists).ok_or_else(unknown)?;
    Ok((without_utc(rest).unwrap_or(rest), Some(zone)))
}

fn date_and_time<Z: TimeZone>(text: &str, now: DateTime<Utc>, zone: &Z) -> Result<i64, String> {
    let today = now.with_timezone(zone).date_naive();
    let (date, rest) = match (text.strip_prefix("today"), text.strip_prefix("yesterday")) {
        (Some(rest), _) => (today, rest),
        (_, Some(rest)) => (today - Days::new(1), rest),
        _ => NaiveDate::parse_and_remainder(text, "%Y-%m-%d")
            .ok()
            .filter(|_| text.find('-') == Some(4))
            .unwrap_or((today, text)),
    };
    let clock = rest.trim_start_matches([' ', 't', '_']).trim_start_matches("at ");
    let formats = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S %p", "%I:%M %p"];
    let time = match formats.iter().find_map(|format| NaiveTime::parse_from_str(clock, format).ok()) {
        Some(time) => time,
        None if clock.is_empty() && !text.is_empty() => NaiveTime::MIN,
        None if clock.contains(':') && clock.ends_with(char::is_alphabetic) => {
            return Err(format!("give a zone as UTC or as an offset, or set TZ, as in TZ=Europe/Berlin; {FORMS}"));
        }
        None => return Err(FORMS.to_owned()),
    };
    match zone.from_local_datetime(&NaiveDateTime::new(date, time)) {
        MappedLocalTime::Single(time) => Ok(time.timestamp_millis()),
        _ => Err("the clocks were changed around that local time: add an offset, such as +01:00".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It is 00:30 on 2 March where the user is, and still 1 March in UTC.
    fn parsed(text: &str) -> Result<String, String> {
        let now = "2026-03-01T22:30:00Z".parse().unwrap();
        moment(text, now, Ok(&FixedOffset::east_opt(2 * 3_600).unwrap())).map(|point| point.to_string())
    }

    #[test]
    fn times_are_taken_as_people_write_them() {
        for text in [
            "2026-03-01T13:30:00Z",
            "2026-03-01t13:30:00.000z",
            "2026-03-01 13:30 UTC",
            "2026-03-01 14:30 +01:00",
            "2026-03-01T08:30:00-0500",
            "2026-03-01 19:00 GMT+5:30",
            "2026\u{2011}03\u{2011}01,\u{a0}08:30 \u{2212}05",
            "2026-03-01 15:30",
            "2026-3-1 3:30 PM",
            "yesterday 15:30",
            "Yesterday at 3:30pm",
            "13:30 UTC",
            "today 13:30Z",
            "9 hours ago",
            "8h 60min ago",
            "8.5 hours and 30 minutes ago",
            "@1772371800",
        ] {
            assert_eq!(parsed(text).as_deref(), Ok("2026-03-01T13:30:00.000Z"), "{text}");
        }
        assert_eq!(parsed("an hour ago").unwrap(), "2026-03-01T21:30:00.000Z");
        assert_eq!(parsed("2026-03-01").unwrap(), "2026-02-28T22:00:00.000Z");
        assert_eq!([parsed("1234").unwrap(), parsed("Latest").unwrap()], ["entry 1234", "the latest entry"]);
    }

    #[test]
    fn what_only_looks_like_a_zone_is_refused() {
        for text in ["2026-02-01+14:30", "2026-02-01+10:30"] {
            assert!(parsed(text).unwrap_err().contains("URL"), "{text}");
        }
        for text in ["2026-02-01 14:30-15:00", "2026-02-01 9:00-9:10", "2026-02-01 10:00 +14:30"] {
            assert!(parsed(text).unwrap_err().starts_with("no time zone"), "{text}");
        }
        for text in ["2026-02-01 10:00 +1:0", "2026-02-01 10:00 +00:00:30", "2026-02-01 10:00 +:10"] {
            assert!(parsed(text).unwrap_err().contains("not an offset"), "{text}");
        }
        assert_eq!(parsed("2026-02-01 +05:45").unwrap(), "2026-01-31T18:15:00.000Z");
        assert!(["<+02>-2", "IST-5:30"].into_iter().all(is_known_zone));
        assert!(!["+02:00", "2", "GMT+0200", "CET-1CEST"].into_iter().any(is_known_zone));
    }

    #[test]
    fn what_could_mean_two_things_is_refused() {
        for text in [
            "",
            "03/01/2026",
            "01-03-26 10:00",
            "10 minutes",
            "10 ago",
            "1,5 hours ago",
            "1 30 min ago",
            "2026-02-30",
            "-5",
            "é+é",
        ] {
            assert!(parsed(text).unwrap_err().starts_with("write an entry's index"), "{text}");
        }
        assert!(["1M ago", "2 months ago"].iter().all(|text| parsed(text).unwrap_err().contains("number of days")));
        assert!(parsed("2026-03-01 10:00 CST").unwrap_err().contains("set TZ"));
        assert!(["", "UTC", "CET-1CEST,M3.5.0,M10.5.0/3"].into_iter().all(is_known_zone));
        assert!(!["Europe/Berlim", "Berlin", "Etc/GMT+31"].into_iter().any(is_known_zone));
        assert!(parsed("15:30").unwrap_err().contains("in the future"));
        assert_eq!(["7d", "90 Minutes", "1h30m"].map(parse_duration), [604_800_000, 5_400_000, 5_400_000].map(Ok));
        assert!(parse_duration("7").is_err());
    }
}
