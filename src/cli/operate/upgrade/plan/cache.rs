//! A per-user cache of the descriptions of services. It holds no code, and replicas check each upgrade themselves.
//!
//! The first byte of a component's digest selects its file, which bounds the cache at 256 files without any eviction.

use std::path::{Path, PathBuf};
use std::{env, fs};

use tempfile::NamedTempFile;

use crate::cli::common::output::Failure;
use crate::interface::Interface;
use crate::protocol::UpgradeTarget;
use crate::sys::{permissions, user};
use crate::types::Digest;

/// What a plan needs to know about a service.
pub(super) type Described = (UpgradeTarget, Interface);

pub(super) struct TargetCache {
    dir: PathBuf,
}

impl TargetCache {
    /// Returns `None` if the user has no private directory for it.
    pub(super) fn of_user() -> Option<Self> {
        let path = |variable| env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
        let caches = path("XDG_CACHE_HOME").or_else(|| Some(path("HOME")?.join(".cache")))?;
        let dir = caches.join("zraft/descriptions");
        permissions::create_private_dir(&dir).ok()?;

        let (owner, mode) = user::owner_and_mode(&fs::metadata(&dir).ok()?)?;
        let is_private = owner == user::id()? && mode & 0o777 == 0o700;
        is_private.then_some(Self { dir })
    }

    pub(super) fn get_or_insert(
        &self,
        component: Digest,
        describe: impl FnOnce() -> Result<Described, Failure>,
    ) -> Result<Described, Failure> {
        let path = self.dir.join(format!("{:02x}.json", component.0[0]));
        // Another version of zraft may read the same description differently.
        let key = format!("{} {component}", env!("CARGO_PKG_VERSION"));
        if let Ok(bytes) = fs::read(&path)
            && let Ok((found, target)) = serde_json::from_slice::<(String, Described)>(&bytes)
            && found == key
        {
            return Ok(target);
        }

        let target = describe()?;
        // A failure only costs the next upgrade a compilation.
        let _ = self.write(&path, &key, &target);
        Ok(target)
    }

    fn write(&self, path: &Path, key: &str, target: &Described) -> std::io::Result<()> {
        let file = NamedTempFile::new_in(&self.dir)?;
        fs::write(&file, serde_json::to_vec(&(key, target))?)?;
        file.persist(path)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_described_once_unless_its_file_is_damaged_or_taken() {
        let dir = tempfile::tempdir().unwrap();
        let cache = TargetCache { dir: dir.path().to_owned() };
        let get = |digest, fresh: &str| {
            let target = UpgradeTarget { description: Some(fresh.to_owned()), has_migration: true, drop: Vec::new() };
            cache.get_or_insert(digest, || Ok((target, Interface::default()))).unwrap().0.description.unwrap()
        };
        let mut digest = Digest([0; 32]);
        assert_eq!(get(digest, "first"), "first");
        assert_eq!(get(digest, "second"), "first");

        digest.0[1] = 1;
        assert_eq!(get(digest, "other"), "other");
        fs::write(dir.path().join("00.json"), "[").unwrap();
        assert_eq!(get(digest, "repaired"), "repaired");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }
}
