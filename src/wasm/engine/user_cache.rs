//! The directory in which the commands of one user share compiled code.
//!
//! Its files are executed, so it is used only if no other user can change it or put another in its place. Commands take
//! no locks: a file appears atomically, and is read whole and verified by its checksum. Any failure costs a compilation.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{env, io};

use crate::sys::{permissions, user};

/// Maximum size of all files, in bytes.
const MAX_CACHED_BYTES: u64 = 512 << 20;

/// Maximum number of files.
const MAX_CACHED_FILES: usize = 256;

const ROOT_USER: u32 = 0;

/// Bits of a directory's mode.
const OTHERS_ACCESS: u32 = 0o077;
const OTHERS_WRITE: u32 = 0o022;
const STICKY: u32 = 0o1000;

/// The location of a user's cache.
#[derive(Debug)]
pub(crate) struct UserCache {
    /// `None` if the user has no home.
    dir: Option<PathBuf>,
    /// The start of the names of its files.
    prefix: String,
}

impl UserCache {
    pub(crate) fn from_environment() -> Self {
        let path = |variable| env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
        let home = path("HOME").filter(|home| home.is_dir());
        Self::under(path("XDG_CACHE_HOME").or(home.map(|home| home.join(".cache"))))
    }

    fn under(caches: Option<PathBuf>) -> Self {
        // Another version of zraft may convert the same core module differently.
        Self { dir: caches.map(|caches| caches.join("zraft/compiled")), prefix: env!("CARGO_PKG_VERSION").to_owned() }
    }

    /// Shares files only with commands that give the same name.
    pub(crate) fn with_namespace(self, name: &str) -> Self {
        Self { prefix: format!("{}-{name}", self.prefix), ..self }
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.private_dir().is_some_and(|dir| permissions::check_access(&dir, permissions::Access::AddEntries).is_ok())
    }

    /// Returns the path of a file, and marks that as used. `None` if there is no private directory.
    pub(super) fn locate(&self, name: &str) -> Option<PathBuf> {
        let path = self.private_dir()?.join(format!("{}-{name}", self.prefix));
        // The file may be missing or read-only.
        let _ = File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
        Some(path)
    }

    /// Deletes the least recently used files beyond the bounds, including those of other versions and killed commands.
    pub(super) fn evict(&self) -> io::Result<()> {
        let Some(dir) = self.private_dir() else { return Ok(()) };
        let mut files = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            // Here and below, another command may just have deleted the file.
            if let Ok(metadata) = entry.metadata() {
                files.push((entry.path(), metadata));
            }
        }
        files.sort_by_key(|(_, metadata)| Reverse(metadata.modified().ok()));

        let mut total_bytes = 0_u64;
        for (newer_files, (path, metadata)) in files.iter().enumerate() {
            total_bytes = total_bytes.saturating_add(metadata.len());
            if newer_files >= MAX_CACHED_FILES || total_bytes > MAX_CACHED_BYTES {
                let _ = fs::remove_file(path);
            }
        }
        Ok(())
    }

    /// Creates the directory if necessary, and returns its path without symbolic links.
    fn private_dir(&self) -> Option<PathBuf> {
        let dir = self.dir.as_ref()?;
        let user = user::id()?;

        // Under sudo, the home can be that of another user, who could not use a directory that root creates in it.
        let existing = dir.ancestors().find_map(|ancestor| ancestor.canonicalize().ok())?;
        if !is_protected(&existing, user) {
            return None;
        }
        permissions::create_private_dir(dir).ok()?;

        let dir = dir.canonicalize().ok()?;
        let is_own = |(owner, mode): (u32, u32)| owner == user && mode & OTHERS_ACCESS == 0;
        (is_protected(&dir, user) && owner_and_mode(&dir).is_some_and(is_own)).then_some(dir)
    }
}

/// Whether only this user and root can replace a directory, or any directory above it.
fn is_protected(dir: &Path, user: u32) -> bool {
    // From the top, so that nobody can swap a directory after its check.
    let ancestors: Vec<_> = dir.ancestors().collect();
    ancestors.into_iter().rev().all(|ancestor| {
        let Some((owner, mode)) = owner_and_mode(ancestor) else { return false };
        [user, ROOT_USER].contains(&owner) && (mode & OTHERS_WRITE == 0 || mode & STICKY != 0)
    })
}

fn owner_and_mode(dir: &Path) -> Option<(u32, u32)> {
    user::owner_and_mode(&fs::symlink_metadata(dir).ok()?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::util::temporary::private_directory;
    use crate::wasm::{Compiler, Wasm};

    fn cache(caches: &Path) -> UserCache {
        UserCache::under(Some(caches.to_owned()))
    }

    fn loads(cache: UserCache, compiler: Compiler) -> bool {
        let component = wat::parse_str(include_str!("../../../tests/components/minimal.wat")).unwrap();
        Wasm::for_command(cache, compiler).unwrap().compile_component(&component).is_ok()
    }

    fn loads_without_compiler(cache: UserCache) -> bool {
        loads(cache, Compiler::Child("/nonexistent/zraft".into()))
    }

    #[test]
    fn later_commands_need_no_compiler_unless_the_file_is_damaged_or_not_meant_for_them() {
        let home = private_directory("zraft-").unwrap();
        let cache = || cache(home.path());
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| assert!(loads(cache(), Compiler::InProcess)));
            }
        });
        assert!(loads_without_compiler(cache()));
        assert!(!loads_without_compiler(cache().with_namespace("other")));
        assert!(!loads_without_compiler(UserCache { prefix: "0.0.1".to_owned(), ..cache() }));

        let files: Vec<_> = cache().private_dir().unwrap().read_dir().unwrap().map(|it| it.unwrap().path()).collect();
        assert_eq!(files.len(), 1);
        let mut bytes = fs::read(&files[0]).unwrap();
        bytes[5_000] ^= 1;
        fs::write(&files[0], bytes).unwrap();
        assert!(!loads_without_compiler(cache()));
        assert!(loads(cache(), Compiler::InProcess) && loads_without_compiler(cache()));
    }

    #[test]
    fn code_that_another_user_could_replace_is_not_loaded() {
        let home = private_directory("zraft-").unwrap();
        assert!(loads(cache(home.path()), Compiler::InProcess));
        for (dir, mode, is_safe) in
            [("zraft/compiled", 0o1777, false), ("zraft", 0o770, false), ("", 0o707, false), ("", 0o1777, true)]
        {
            let set_mode = |mode| fs::set_permissions(home.path().join(dir), permissions::of_mode(mode)).unwrap();
            set_mode(mode);
            assert_eq!(loads_without_compiler(cache(home.path())), is_safe, "{dir} {mode:o}");
            set_mode(0o700);
        }
    }

    #[test]
    fn commands_work_without_a_directory() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for cache in [UserCache::under(None), cache(file.path())] {
            assert!(!cache.is_writable());
            assert!(loads(cache, Compiler::InProcess));
        }
    }

    #[test]
    fn a_new_file_evicts_the_least_recently_used() {
        for (count, size_bytes) in [(MAX_CACHED_FILES as u64, 0), (4, MAX_CACHED_BYTES / 4)] {
            let home = private_directory("zraft-").unwrap();
            let locate = |number: u64| cache(home.path()).locate(&number.to_string()).unwrap();
            for number in 0..count {
                let file = File::create(locate(number)).unwrap();
                file.set_len(size_bytes).unwrap();
                file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(number)).unwrap();
            }
            locate(0);

            assert!(loads(cache(home.path()), Compiler::InProcess));
            assert_eq!((0..count).filter(|number| !locate(*number).exists()).collect::<Vec<_>>(), [1]);
        }
    }
}
