//! Components for tests, and a cache of their compiled code.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};

use crate::product::Product;

/// The bundled key-value backend.
pub const KV: &[u8] = include_bytes!("../../../guests/dist/kv.wasm");

/// Builds a component whose snapshots have the given size. `chunk_bytes` is the largest chunk that the host accepts.
pub fn bulky(megabytes: usize, chunk_bytes: u32) -> Vec<u8> {
    let size_bytes = megabytes * 1_000_000;
    let chunks = size_bytes.div_ceil(chunk_bytes as usize);
    let text = include_str!("../../components/bulky.wat").replace("CHUNKS)", &format!("{chunks})"));
    wat::parse_str(text.replace("BYTES)", &format!("{size_bytes})"))).unwrap()
}

/// Writes a backend whose calls take time into `dir`, and returns its path. A call is a `u32` of rounds, in little endian.
pub fn write_spin(dir: &Path) -> String {
    let path = dir.join("spin.wasm");
    fs::write(&path, wat::parse_str(include_str!("../../components/spin.wat")).unwrap()).unwrap();
    path.display().to_string()
}

/// What determines the compiled code of a component, relative to the repository.
const COMPILER_SOURCES: [&str; 4] = ["Cargo.lock", "Cargo.toml", "src/wasm", "wit"];

/// A cache of compiled code that all tests share, and that outlasts a run. It starts empty after any change to the
/// compiler, so that old code cannot hide a fault.
pub fn cache_dir() -> &'static Path {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut hasher = DefaultHasher::new();
        for source in COMPILER_SOURCES {
            hash_files(&root.join(source), &mut hasher);
        }

        // Unit tests have no `CARGO_TARGET_TMPDIR`, and on Linux `current_exe` needs `/proc`.
        let program = std::path::absolute(std::env::args_os().next().unwrap()).unwrap();
        // Cargo gives each test program a directory of its own below `build`.
        let build = program.ancestors().find(|dir| dir.ends_with("build"));
        let caches = build.unwrap_or(&program).with_file_name("compiled-components");
        let dir = caches.join(format!("{:016x}", hasher.finish()));
        fs::create_dir_all(&dir).unwrap();
        for outdated in entries(&caches).into_iter().filter(|other| *other != dir) {
            // Another test program might be removing it too.
            let _ = fs::remove_dir_all(outdated);
        }
        dir
    });
    &DIR
}

/// Returns a component's file for a node's compilation cache, or `None` if it does not compile.
pub fn compiled<P: Product>(component: &[u8]) -> Option<PathBuf> {
    type Compiled = OnceLock<Option<PathBuf>>;
    static COMPILED: Mutex<BTreeMap<String, Arc<Compiled>>> = Mutex::new(BTreeMap::new());
    // Compilations take turns, since scripts share one interpreter.
    static COMPILER: Mutex<()> = Mutex::new(());

    let digest = P::digest(component);
    let compiled = Arc::clone(COMPILED.lock().unwrap().entry(digest.clone()).or_default());
    let compile = || {
        let _turn = COMPILER.lock().unwrap();
        if !P::compile(component, cache_dir()) {
            return None;
        }
        let is_own = |file: &PathBuf| file.file_name().unwrap().to_string_lossy().starts_with(&digest);
        let is_code = |file: &PathBuf| file.extension().is_some_and(|extension| extension == "cwasm");
        let files = entries(cache_dir());

        // A script only has a hard link to the code of its interpreter.
        let own: BTreeSet<_> = files.iter().filter(|file| is_own(file)).filter_map(|file| inode(file)).collect();
        files.into_iter().find(|file| is_code(file) && inode(file).is_some_and(|inode| own.contains(&inode)))
    };
    compiled.get_or_init(compile).clone()
}

fn hash_files(path: &Path, hasher: &mut DefaultHasher) {
    if path.is_dir() {
        entries(path).iter().for_each(|entry| hash_files(entry, hasher));
    } else {
        fs::read(path).unwrap().hash(hasher);
    }
}

fn entries(dir: &Path) -> BTreeSet<PathBuf> {
    dir.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn inode(file: &Path) -> Option<u64> {
    file.metadata().ok().map(|metadata| metadata.ino())
}
