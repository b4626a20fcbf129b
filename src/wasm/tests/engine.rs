//! Tests of the cache of compiled components.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use tempfile::TempDir;

use super::*;

fn files(dir: &TempDir) -> Vec<std::path::PathBuf> {
    fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn assert_runs(backend: &WasmBackend) {
    let mut instance = backend.factory(CLUSTER, SMALL).init(at(0), b"").unwrap();
    assert_eq!(instance.version().unwrap(), "kv 1");
}

#[test]
fn a_compiled_component_is_cached_and_a_damaged_one_is_compiled_again() {
    let cache = tempfile::tempdir().unwrap();
    let dir = cache.path().join("compiled");
    let wasm = Wasm::in_process(&dir).unwrap();
    let compiled = wasm.compile(KV).unwrap();
    assert_runs(&compiled);
    assert!(wasm.has_compiled(compiled.digest()));
    let [file] = &fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>()[..] else {
        panic!("one file in the cache")
    };
    assert!(file.file_name().unwrap().to_str().unwrap().starts_with(&compiled.digest().to_string()));
    let bytes = fs::read(file).unwrap();

    // Another engine with the same directory uses the file, and does not rewrite it.
    let modified = fs::metadata(file).unwrap().modified().unwrap();
    assert_runs(&Wasm::in_process(&dir).unwrap().compile(KV).unwrap());
    assert_eq!(fs::metadata(file).unwrap().modified().unwrap(), modified);

    for damage in [&bytes[..bytes.len() - 1], &[][..]] {
        fs::write(file, damage).unwrap();
        assert_runs(&wasm.compile(KV).unwrap());
        assert_eq!(fs::read(file).unwrap(), bytes, "the damaged file is replaced");
    }
    assert_eq!(files(&cache).len(), 1, "no temporary files are left");
}

#[test]
fn other_users_have_no_access_to_compiled_components() {
    let cache = tempfile::tempdir().unwrap();
    let dir = cache.path().join("compiled");
    fs::create_dir(&dir).unwrap();
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).unwrap();
    drop(Wasm::in_process(&dir).unwrap());
    assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn an_unusable_cache_directory_is_named() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = Wasm::in_process(file.path()).unwrap_err().to_string();
    assert!(error.contains(file.path().to_str().unwrap()), "{error}");
}

#[test]
fn without_the_cache_components_still_run() {
    let cache = tempfile::tempdir().unwrap();
    let wasm = Wasm::in_process(&cache.path().join("gone")).unwrap();
    fs::remove_dir(cache.path().join("gone")).unwrap();
    assert!(wasm.forget_all_but(&Default::default()).is_ok());
    let compiled = wasm.compile(KV).unwrap();
    assert_runs(&compiled);
    assert!(wasm.has_compiled(compiled.digest()), "the cache is made again");
    wasm.preflight(3).unwrap();
}

#[test]
fn unneeded_compiled_components_are_deleted() {
    let cache = tempfile::tempdir().unwrap();
    let wasm = Wasm::in_process(cache.path()).unwrap();
    let kept = wasm.compile(KV).unwrap().digest();
    fs::write(cache.path().join("left-by-another.cwasm"), b"x").unwrap();
    wasm.forget_all_but(&[kept].into()).unwrap();
    assert_eq!(files(&cache).len(), 1);
    assert!(wasm.has_compiled(kept));
    wasm.forget_all_but(&[].into()).unwrap();
    assert!(!wasm.has_compiled(kept));
}

#[test]
fn several_threads_can_compile_one_component() {
    let cache = tempfile::tempdir().unwrap();
    let wasm = Wasm::in_process(cache.path()).unwrap();
    std::thread::scope(|scope| {
        (0..3).for_each(|_| drop(scope.spawn(|| assert_runs(&wasm.compile(KV).unwrap()))));
    });
    assert_eq!(files(&cache).len(), 1);
    assert_runs(&wasm.compile(KV).unwrap());
}
