//! Parses values as people write them: numbers with units or in quotes, and paths in shell syntax. The file, the
//! environment and flags share these parsers. Their errors show the expected form.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::ValueEnum;
use clap::builder::{PathBufValueParser, TypedValueParser};
use serde::{Deserialize, Deserializer};

use crate::server::config::Isolation;
use crate::util::text::plain;
use crate::util::units::{self, UnitError};

/// Parses a duration into milliseconds.
pub(crate) fn duration<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    units::millis(plain(text)).and_then(narrow).map_err(|error| format!("'{text}' is not a duration: {error}"))
}

/// Parses one of a node's timeouts. None of them lasts months, so `M` means minutes.
pub(super) fn millis<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    duration(text).or_else(|error| duration(&text.replace('M', "m")).map_err(|_| error))
}

/// Parses a size into bytes.
pub(crate) fn size<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    units::size(plain(text)).and_then(narrow).map_err(|error| format!("'{text}' is not a size: {error}"))
}

/// Parses a number without a unit.
pub(super) fn number<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let number = units::integer(plain(text)).and_then(|number| narrow(number).ok());
    number.ok_or_else(|| format!("'{text}' is not a valid number for this setting: write it like 4"))
}

fn narrow<T: TryFrom<u64>>(value: u64) -> Result<T, UnitError> {
    T::try_from(value).map_err(|_| UnitError::TooLarge)
}

/// Parses a boolean.
pub(crate) fn switch(text: &str) -> Result<bool, String> {
    match plain(text).to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("'{text}' is neither true nor false")),
    }
}

pub(super) fn isolation(text: &str) -> Result<Isolation, String> {
    Isolation::from_str(plain(text), true).map_err(|_| format!("'{text}' is neither \"separate\" nor \"shared\""))
}

/// Parses an address, or any other value that implements `FromStr`.
pub(super) fn parsed<T: FromStr<Err: ToString>>(text: &str) -> Result<T, String> {
    plain(text).parse().map_err(|error: T::Err| error.to_string())
}

/// Interprets a path as a shell would: trims spaces and expands `~` and variables. A file or directory that exists
/// under the literal name takes precedence.
///
/// # Errors
/// Fails if a variable is not set.
fn path(dir: &Path, written: &Path, variable: impl Fn(&str) -> Option<String>) -> Result<PathBuf, String> {
    let literal = dir.join(written);
    let Some(text) = written.to_str() else { return Ok(literal) };
    let is_plain = plain(text) == text && !text.starts_with('~') && !text.contains('$');
    if is_plain || literal.exists() {
        return Ok(literal);
    }
    let value =
        |name: &str| variable(name).ok_or_else(|| format!("'{text}' has the variable {name}, which is not set"));
    let text = plain(text);
    let mut path = String::new();
    let mut rest = text;
    if let Some(below) = text.strip_prefix('~').filter(|below| below.is_empty() || below.starts_with('/')) {
        path = value("HOME")?;
        rest = below;
    }
    while let Some((before, after)) = rest.split_once('$') {
        path.push_str(before);
        let braced = after.strip_prefix('{').and_then(|inside| inside.split_once('}'));
        let end = after.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(after.len());
        let (name, behind) = braced.unwrap_or_else(|| after.split_at(end));
        path.push_str(&value(name)?);
        rest = behind;
    }
    path.push_str(rest);
    Ok(dir.join(path))
}

/// Resolves a path that appears in a configuration file in the given directory.
pub(super) fn path_in(dir: &Path, written: &Path) -> Result<PathBuf, String> {
    path(dir, written, |name| std::env::var(name).ok())
}

/// Reads a path from a flag or the environment.
pub(crate) fn path_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|written| path_in(Path::new(""), &written))
}

/// Deserializers that also accept quoted numbers and booleans. An empty string leaves the setting unset.
pub(super) mod in_file {
    use super::*;

    /// A value in the file.
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string, a number, or true or false")]
    enum Value {
        Switch(bool),
        Number(i64),
        Fraction(f64),
        Text(String),
    }

    fn read<'de, D: Deserializer<'de>, T>(
        deserializer: D,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, D::Error> {
        let text = match Value::deserialize(deserializer)? {
            Value::Switch(value) => value.to_string(),
            Value::Number(value) => value.to_string(),
            Value::Fraction(value) => value.to_string(),
            Value::Text(text) if text.trim().is_empty() => return Ok(None),
            Value::Text(text) => text,
        };
        parse(&text).map(Some).map_err(serde::de::Error::custom)
    }

    pub(crate) fn millis<'de, D: Deserializer<'de>, T: TryFrom<u64>>(from: D) -> Result<Option<T>, D::Error> {
        read(from, super::millis)
    }

    pub(crate) fn size<'de, D: Deserializer<'de>, T: TryFrom<u64>>(from: D) -> Result<Option<T>, D::Error> {
        read(from, super::size)
    }

    pub(crate) fn number<'de, D: Deserializer<'de>, T: TryFrom<u64>>(from: D) -> Result<Option<T>, D::Error> {
        read(from, super::number)
    }

    pub(crate) fn switch<'de, D: Deserializer<'de>>(from: D) -> Result<Option<bool>, D::Error> {
        read(from, super::switch)
    }

    pub(crate) fn isolation<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Isolation>, D::Error> {
        read(from, super::isolation)
    }

    pub(crate) fn parsed<'de, D, T>(from: D) -> Result<Option<T>, D::Error>
    where
        D: Deserializer<'de>,
        T: FromStr<Err: ToString>,
    {
        read(from, super::parsed)
    }

    /// Reads one string, or an array of them.
    pub(crate) fn strings<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
        let values = match toml::Value::deserialize(from)? {
            toml::Value::Array(values) => values,
            value => vec![value],
        };
        values.into_iter().filter_map(|value| parsed(value).map_err(serde::de::Error::custom).transpose()).collect()
    }

    /// Reads the path verbatim. [`path_in`] resolves it.
    pub(crate) fn path<'de, D: Deserializer<'de>>(from: D) -> Result<Option<PathBuf>, D::Error> {
        read(from, |text| Ok(PathBuf::from(text)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_units_as_people_write_them() {
        for (text, expected) in [("500", 500), (" 500ms", 500), ("0.5 s", 500), ("10M", 600_000), ("\"2s\"", 2_000)] {
            assert_eq!(millis(text), Ok(expected), "{text}");
        }
        for (text, expected) in
            [("64MiB", 64 << 20), ("64 mib", 64 << 20), ("1.5G", 3 << 29), ("5MB", 5_000_000), ("4_190_208", 4_190_208)]
        {
            assert_eq!(size(text), Ok(expected), "{text}");
        }
        assert_eq!((number("'4'"), switch("Yes"), switch("0")), (Ok(4_u16), Ok(true), Ok(false)));
        assert_eq!((millis("0.125s"), number("\u{201c}4\u{201d}")), (Ok(125_u64), Ok(4_u16)));
        for text in ["", "ms", "-1", "5 bananas", "1.5", "1.500s", "1,5s", "64MiB", "99999999999999999999", "1e3"] {
            assert!(millis::<u64>(text).is_err(), "{text}");
        }
        assert!(number::<u16>("70000").is_err() && size::<u64>("99999999999T").is_err());
    }

    #[test]
    fn paths_are_read_as_by_a_shell_unless_they_exist() {
        let dir = tempfile::tempdir().unwrap();
        let variable = |name: &str| (name == "HOME").then(|| "/home/ann".to_owned());
        let read = |written: &str| path(dir.path(), Path::new(written), variable);
        let home = |rest: &str| Ok(PathBuf::from("/home/ann").join(rest));
        assert_eq!(read("~/zr"), home("zr"));
        assert_eq!((read("$HOME/zr"), read("${HOME}/a/$HOME")), (home("zr"), home("a//home/ann")));
        assert_eq!((read(" data "), read("\"data\"")), (Ok(dir.path().join("data")), Ok(dir.path().join("data"))));
        assert_eq!(read("a b/c~"), Ok(dir.path().join("a b/c~")));
        assert!(read("$DATA/zr").unwrap_err().contains("DATA, which is not set"));
        // An earlier version did not expand variables, and stored its data under the literal name.
        std::fs::create_dir(dir.path().join("$HOME")).unwrap();
        assert_eq!(read("$HOME"), Ok(dir.path().join("$HOME")));
    }
}
