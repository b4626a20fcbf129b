//! The `archive_targets` setting.

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;

use serde::Deserialize;

use crate::archive::Location;
use crate::server::config::{ConfigError, written};
use crate::settings::TargetName;

/// The places where clusters can keep their archives, by name.
pub type TargetLocations = BTreeMap<TargetName, Location>;

/// The same places as they are written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct ArchiveTargets(BTreeMap<TargetName, String>);

impl ArchiveTargets {
    /// Resolves relative paths against the directory of a configuration file.
    pub(super) fn resolve_paths(&mut self, dir: &Path) -> Result<(), String> {
        for location in self.0.values_mut().filter(|location| !location.is_empty() && !location.contains("://")) {
            *location = written::path_in(dir, Path::new(location))?.display().to_string();
        }
        Ok(())
    }

    /// Locations are parsed only here, because the errors of the file and of flags would quote credentials in a URL.
    pub(super) fn into_locations(self) -> Result<TargetLocations, ConfigError> {
        let parse = |text: &str| match text.trim().parse()? {
            Location::Directory(path) => {
                std::path::absolute(path).map(Location::Directory).map_err(|it| it.to_string())
            }
            location => Ok(location),
        };
        let invalid = |name, reason| {
            let value = format!("as it is for the target '{name}'");
            ConfigError::Invalid { setting: "archive_targets", value, reason }
        };
        self.0.into_iter().map(|(name, text)| Ok((name, parse(&text).map_err(|it| invalid(name, it))?))).collect()
    }
}

impl FromStr for ArchiveTargets {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORM: &str = r#"write NAME=LOCATION, or a table such as { nas = "/mnt/archive", vault = "s3://bucket" }"#;
        if text.starts_with('{') {
            let table = toml::de::ValueDeserializer::parse(text).map_err(|_| FORM.to_owned())?;
            return Self::deserialize(table).map_err(|error| format!("{}: {FORM}", error.message()));
        }
        match text.split_once('=') {
            Some((name, location)) => {
                let name = name.trim().parse().map_err(|reason| format!("{reason}: {FORM}"))?;
                Ok(Self([(name, location.to_owned())].into()))
            }
            None if text.is_empty() => Ok(Self::default()),
            None => Err(FORM.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locations(text: &str) -> Result<String, String> {
        let mut targets: ArchiveTargets = text.parse()?;
        targets.resolve_paths(Path::new("/etc/zraft"))?;
        let locations = targets.into_locations().map_err(|error| error.to_string())?;
        Ok(locations.iter().map(|(name, location)| format!("{name}={location} ")).collect())
    }

    #[test]
    fn a_flag_has_one_target_or_a_table() {
        assert_eq!(locations("vault=s3://b/p?region=r").unwrap(), "vault=s3://b/p?region=r ");
        assert_eq!(
            locations(r#"{ nas = "archive", vault = "s3://b" }"#).unwrap(),
            "nas=/etc/zraft/archive vault=s3://b "
        );
        for wrong in ["/mnt/archive", "s3://b?region=r", "{ nas = 1 }", "{ 'a b' = '/x' }"] {
            assert!(locations(wrong).unwrap_err().contains("NAME=LOCATION"), "{wrong}");
        }
        let error = locations("vault=s3://key:secret@b").unwrap_err();
        assert!(error.contains("'vault'") && !error.contains("secret"), "{error}");
    }
}
