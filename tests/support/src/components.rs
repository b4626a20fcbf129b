//! Components for tests, and a cache of their compiled code.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::{Arc, Mutex, OnceLock};

use crate::product::Product;

/// The bundled key-value backend.
pub const KV: &[u8] = include_bytes!("../../../guests/dist/kv.wasm");

/// Builds a component whose snapshots have the given size. `chunk_bytes` is the largest chunk that the host accepts.
pub fn bulky(megabytes: usize, chunk_bytes: u32) -> Vec<u8> {
    let chunks = (megabytes * 1_000_000).div_ceil(chunk_bytes as usize).to_string();
    wat::parse_str(include_str!("../../components/bulky.wat").replace("CHUNKS)", &format!("{chunks})"))).unwrap()
}

/// Returns the name and content of a component's file in a node's compilation cache, or `None` if it does not compile.
pub(crate) fn compiled<P: Product>(component: &[u8]) -> Option<(OsString, Arc<Vec<u8>>)> {
    type Compiled = OnceLock<Option<(OsString, Arc<Vec<u8>>)>>;
    static COMPILED: Mutex<BTreeMap<Vec<u8>, Arc<Compiled>>> = Mutex::new(BTreeMap::new());
    // Compilations take turns, but a test whose component is compiled does not wait for them.
    static COMPILER: Mutex<()> = Mutex::new(());
    let compile = || {
        let _turn = COMPILER.lock().unwrap();
        let dir = tempfile::tempdir().unwrap();
        if !P::compile(component, dir.path()) {
            return None;
        }
        let mut files = dir.path().read_dir().unwrap().map(Result::unwrap);
        let file = files.find(|file| file.path().extension().is_some_and(|it| it == "cwasm")).unwrap();
        Some((file.file_name(), Arc::new(std::fs::read(file.path()).unwrap())))
    };
    let compiled = Arc::clone(COMPILED.lock().unwrap().entry(component.to_vec()).or_default());
    compiled.get_or_init(compile).clone()
}
