//! Notices when the source files of a project change.
//!
//! It polls, because that works the same for every editor's way of saving, and in containers and on network file
//! systems, which deliver no events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, FileType, Metadata};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use super::build::Inputs;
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
    /// The files that builds have read, wherever they are. `None` if a file is missing.
    inputs: BTreeMap<PathBuf, Option<Version>>,
    pause: Duration,
    /// Whether the last scan has stopped at [`MAX_ENTRIES`].
    pub(super) is_incomplete: bool,
}

impl Sources {
    /// The ignored paths must begin with `dir`.
    pub(super) fn new(dir: PathBuf, ignored: Vec<PathBuf>) -> Self {
        let seen = BTreeMap::new();
        let inputs = BTreeMap::new();
        let mut sources = Self { dir, ignored, seen, inputs, pause: MIN_PAUSE, is_incomplete: false };
        sources.has_changed();
        sources
    }

    /// Also watches these files, which a build that `started` then has read.
    pub(super) fn set_inputs(&mut self, inputs: &Inputs, started: SystemTime) {
        let during_build = started..=SystemTime::now();
        let version_as_read = |path: &PathBuf| match self.inputs.get(path) {
            Some(known) => *known,
            // If it was saved during the build, the next scan must find a change.
            None => {
                current_version(path).filter(|(modified, ..)| !modified.is_some_and(|at| during_build.contains(&at)))
            }
        };
        self.inputs = inputs.iter().take(MAX_ENTRIES).map(|path| (path.clone(), version_as_read(path))).collect();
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
        // Links can lead in circles.
        let mut linked: BTreeSet<_> = self.dir.canonicalize().into_iter().collect();
        while let Some(dir) = dirs.pop_front() {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten().take(MAX_ENTRIES - visited) {
                visited += 1;
                let path = entry.path();
                if entry.file_name().as_encoded_bytes().starts_with(b".") || self.ignored.contains(&path) {
                    continue;
                }
                let is_dir = |ty: FileType| ty.is_dir() || ty.is_symlink() && is_link_to_new_dir(&path, &mut linked);
                if entry.file_type().is_ok_and(is_dir) {
                    dirs.extend(Some(path).filter(|dir| !is_skipped(dir)));
                } else if is_source(&path)
                    && let Ok(metadata) = fs::metadata(&path)
                {
                    found.insert(path, version(&metadata));
                }
            }
        }

        let mut has_new_input = false;
        for (path, known) in &mut self.inputs {
            let current = current_version(path);
            has_new_input |= std::mem::replace(known, current) != current;
        }

        self.is_incomplete = visited == MAX_ENTRIES;
        self.pause = (started.elapsed() * PAUSE_PER_SCAN).clamp(MIN_PAUSE, MAX_PAUSE);
        std::mem::replace(&mut self.seen, found) != self.seen || has_new_input
    }
}

/// Whether a link leads to a directory that neither is in one of the `known` ones nor contains one. Adds it to them.
fn is_link_to_new_dir(link: &Path, known: &mut BTreeSet<PathBuf>) -> bool {
    let Ok(target) = link.canonicalize() else { return false };
    let overlaps = |dir: &PathBuf| target.starts_with(dir) || dir.starts_with(&target);
    target.is_dir() && !known.iter().any(overlaps) && known.insert(target)
}

fn is_skipped(dir: &Path) -> bool {
    SKIPPED_NAMES.iter().any(|name| dir.ends_with(name)) || SKIPPED_MARKERS.iter().any(|file| dir.join(file).exists())
}

fn is_source(file: &Path) -> bool {
    file.extension().is_some_and(|extension| EXTENSIONS.iter().any(|known| extension == *known))
}

fn current_version(path: &Path) -> Option<Version> {
    fs::metadata(path).ok().as_ref().map(version)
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

    #[test]
    fn what_a_build_has_read_counts_wherever_it_is() {
        let [project, shared] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (words, rules) = (project.path().join("words.txt"), shared.path().join("rules.ts"));
        [&words, &rules].into_iter().for_each(|file| fs::write(file, "").unwrap());
        let mut sources = Sources::new(project.path().to_owned(), Vec::new());
        let inputs = Inputs::from([words, rules]);

        sources.set_inputs(&inputs, SystemTime::UNIX_EPOCH);
        assert!(sources.has_changed() && !sources.has_changed(), "they were saved during that build");
        for file in &inputs {
            fs::write(file, "more").unwrap();
            sources.set_inputs(&inputs, SystemTime::now());
            assert!(sources.has_changed() && !sources.has_changed(), "{}", file.display());
        }

        sources.set_inputs(&Inputs::new(), SystemTime::now());
        fs::remove_dir_all(shared.path()).unwrap();
        assert!(!sources.has_changed());
    }
}
