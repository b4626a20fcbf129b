//! Checks that every component in `guests/dist` conforms to its contract. `ZRAFT_COMPONENTS` names another directory to
//! check, such as the output of `guests/build --check`. The JavaScript engine is left to `tests/sdks`, because it takes
//! long to compile, and does nothing without a script.

use std::fs;
use std::path::PathBuf;

use super::*;
use crate::wasm::WasmComponent;

#[test]
fn every_component_starts_writes_its_state_and_reads_it_back() {
    let dir = std::env::var_os("ZRAFT_COMPONENTS")
        .map_or_else(|| PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/guests/dist")), PathBuf::from);
    let files = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
    let components: Vec<PathBuf> = files
        .filter(|path| path.extension().is_some_and(|ext| ext == "wasm") && !path.ends_with("quickjs.wasm"))
        .collect();
    assert!(!components.is_empty(), "no components in {}", dir.display());

    for path in components {
        let name = path.display().to_string();
        let bytes = fs::read(&path).unwrap();
        match WASM.compile_component(&bytes).unwrap_or_else(|error| panic!("{name}: {error}")) {
            WasmComponent::Backend(_) => conforms(&name, &bytes),
            // The host writes and reads the state of a service.
            WasmComponent::Service(service) => assert!(!service.interface().functions.is_empty(), "{name}"),
        }
    }
}

fn conforms(name: &str, bytes: &[u8]) {
    let backend = WASM.compile(bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
    let factory = backend.factory(CLUSTER, Budgets::default());
    let mut first = factory.init(at(0), b"").unwrap_or_else(|error| panic!("{name}: {error}"));
    let version = first.version().unwrap();
    assert!(!version.is_empty(), "{name}: the version is empty");
    // The component does not know these commands. It must refuse or accept them, in the same way each time.
    let commands: Vec<BackendCommand> = (1..20).map(|index| command(index, vec![index as u8; 40])).collect();
    let outcomes = first.apply(&commands).unwrap();
    let chunks = snapshot(&mut *first, 1 << 16);
    let mut second = restore(&backend, &version, chunks.clone()).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert_eq!(snapshot(&mut *second, 1 << 16).concat(), chunks.concat(), "{name}: the restored state differs");
    let mut third = factory.init(at(0), b"").unwrap();
    let one_by_one: Vec<BackendOutcome> =
        commands.chunks(1).flat_map(|command| third.apply(command).unwrap()).collect();
    assert_eq!(one_by_one, outcomes, "{name}: the outcomes depend on the batches");
}
