//! The example services in each language.

use std::path::Path;

use zraft::wasm::with_script;

/// The committed JavaScript engine.
pub const QUICKJS: &[u8] = include_bytes!("../../guests/dist/quickjs.wasm");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    Rust,
    TypeScript,
    Python,
}

impl Language {
    pub fn component(self, name: &str) -> Vec<u8> {
        match self {
            Self::Rust => read(&format!("tests/components/{name}.wasm")),
            Self::TypeScript => with_script(&engine(), &script(name)),
            Self::Python => {
                let dir = std::env::var("ZRAFT_PYTHON_SERVICES").expect("tests/languages/run sets this");
                read(&format!("{dir}/{name}.wasm"))
            }
        }
    }
}

/// The engine for the examples in TypeScript. `ZRAFT_COMPONENTS` names a directory with another build of it, such as
/// the output of `guests/build --check`.
fn engine() -> Vec<u8> {
    match std::env::var("ZRAFT_COMPONENTS") {
        Ok(dir) => read(&format!("{dir}/quickjs.wasm")),
        Err(_) => QUICKJS.to_vec(),
    }
}

/// The bundle of an example in TypeScript.
pub fn script(name: &str) -> String {
    String::from_utf8(read(&format!("tests/components/{name}.js"))).unwrap()
}

/// Reads a file, relative to the repository.
pub fn read(path: &str) -> Vec<u8> {
    std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}
