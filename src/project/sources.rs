//! Notices when the source files of a project change.
//!
//! It polls, because that works the same for every editor's way of saving, and in containers and on network file
//! systems, which deliver no events.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, Metadata};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use crate::sys::files::inode;

/// The shortest and the longest pause between two scans.
const MIN_PAUSE: Duration = Duration::from_millis(40);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// In between, a pause is this many times as long as a scan, so that a large project does not occupy a CPU.
const PAUSE_PER_SCAN: u32 = 20;

/// Maximum number of files and directories that a scan visits.
pub(super) const MAX_ENTRIES: usize = 20_000;

/// Other files, such as logs and components, do not cause a build.
const EXTENSIONS: [&str; 18] = [
    "c", "cjs", "cts", "go", "h", "js", "json", "jsx", "lock", "mjs", "mod", "mts", "py", "rs", "toml", "ts", "tsx",
    "wit",
];

/// Directories of dependencies and build results: by their names, and by a file in them.
const SKIPPED_NAMES: [&str; 2] = ["node_modules", "__pycache__"];
const SKIPPED_MARKERS: [&str; 2] = ["CACHEDIR.TAG", "pyvenv.cfg"];

/// A file's time of modification, size and inode.
type Version = (Option<SystemTime>, u64, u64);

/// The source files of a project, as last seen.
pub(super) struct Sources {
    dir: PathBuf,
    /// Files and directories that `zraft dev` itself writes.
    ignored: Vec<PathBuf>,
    seen: BTreeMap<PathBuf, Version>,
    pause: Duration,
    /// Whether the last scan has stopped at [`MAX_ENTRIES`].
    pub(super) is_incomplete: bool,
}

impl Sources {
    /// The ignored paths must begin with `dir`.
    pub(super) fn new(dir: PathBuf, ignored: Vec<PathBuf>) -> Self {
        let mut sources = Self { dir, ignored, seen: BTreeMap::new(), pause: MIN_PAUSE, is_incomplete: false };
        sources.has_changed();
        sources
    }

    /// Blocks until files have changed, and then stayed the same for one pause. A tool can save many in a row.
    pub(super) fn wait_for_change(&mut self) {
        while !self.changes_within_pause() {}
        while self.changes_within_pause() {}
    }

    fn changes_within_pause(&mut self) -> bool {
        thread::sleep(self.pause);
        self.has_changed()
    }

    fn has_changed(&mut self) -> bool {
        let (started, mut found, mut visited) = (Instant::now(), BTreeMap::new(), 0);
        // Breadth first, so that the limit leaves out the deepest files.
        let mut dirs = VecDeque::from([self.dir.clone()]);
        while let Some(dir) = dirs.pop_front() {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten().take(MAX_ENTRIES - visited) {
                visited += 1;
                let path = entry.path();
                if entry.file_name().as_encoded_bytes().starts_with(b".") || self.ignored.contains(&path) {
                    continue;
                }
                if entry.file_type().is_ok_and(|ty| ty.is_dir()) {
                    dirs.extend(Some(path).filter(|dir| !is_skipped(dir)));
                } else if is_source(&path)
                    && let Ok(metadata) = fs::metadata(&path)
                {
                    found.insert(path, version(&metadata));
                }
            }
        }
        self.is_incomplete = visited == MAX_ENTRIES;
        self.pause = (started.elapsed() * PAUSE_PER_SCAN).clamp(MIN_PAUSE, MAX_PAUSE);
        std::mem::replace(&mut self.seen, found) != self.seen
    }
}

fn is_skipped(dir: &Path) -> bool {
    SKIPPED_NAMES.iter().any(|name| dir.ends_with(name)) || SKIPPED_MARKERS.iter().any(|file| dir.join(file).exists())
}

fn is_source(file: &Path) -> bool {
    file.extension().is_some_and(|extension| EXTENSIONS.iter().any(|known| extension == *known))
}

fn version(metadata: &Metadata) -> Version {
    (metadata.modified().ok(), metadata.len(), inode(metadata))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_authors_files_count() {
        let dir = tempfile::tempdir().unwrap();
        let mut sources = Sources::new(dir.path().to_owned(), vec![dir.path().join("client-api.ts")]);
        let mut counts = |path: &str, text: &str| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            sources.has_changed()
        };
        let own = [("service.ts", "a"), ("service.ts", "ab"), ("src/deep/lib.rs", ""), ("package.json", "")];
        assert_eq!(own.map(|(path, text)| counts(path, text)), [true; 4]);
        let others =
            ["dev.log", ".service.ts", "client-api.ts", "node_modules/a.js", "env/pyvenv.cfg", "env/a.py", "a.wasm"];
        assert_eq!(others.map(|path| counts(path, "")), [false; 7]);
        fs::remove_file(dir.path().join("service.ts")).unwrap();
        assert!(sources.has_changed() && !sources.has_changed());
    }
}
