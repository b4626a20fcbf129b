//! `rust-bindings DIR`: generates the modules in `src/bindings` of the SDK for backends. They are committed, so that a
//! project's first build need not compile the generator.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use wit_bindgen_core::wit_parser::Resolve;
use wit_bindgen_core::{Files, WorldGenerator};

const SOURCES: [(&str, &str); 3] = [
    ("zraft.wit", include_str!("../../../sdks/backend/wit/zraft.wit")),
    ("worlds.wit", include_str!("../wit/worlds.wit")),
    ("wasi.wit", include_str!("../wit/wasi.wit")),
];

/// Each module, its world, and its macro that exports that.
const MODULES: [(&str, &str, Option<&str>); 7] = [
    ("machine", "zraft:backend/backend@0.1.0", Some("export_backend")),
    ("single_command", "zraft:sdk/unbatched", Some("export_single_command")),
    ("timers", "zraft:sdk/timed", Some("export_timers")),
    ("streams", "zraft:sdk/streaming", Some("export_streams")),
    ("imports", "zraft:sdk/imports", None),
    ("panics", "zraft:program/panics", None),
    ("program", "zraft:program/program", None),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [dir] = arguments.as_slice() else {
        eprintln!("usage: rust-bindings DIR");
        return ExitCode::from(2);
    };
    match write(Path::new(dir)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rust-bindings: {error}");
            ExitCode::FAILURE
        }
    }
}

fn write(dir: &Path) -> Result<(), Box<dyn Error>> {
    let mut resolve = Resolve::new();
    let packages: Vec<_> =
        SOURCES.iter().map(|(name, text)| resolve.push_source(name, text)).collect::<Result<_, _>>()?;
    fs::create_dir_all(dir)?;

    for (module, world, export_macro) in MODULES {
        let options = wit_bindgen_rust::Opts {
            format: true,
            generate_all: true,
            runtime_path: Some("wit_bindgen::rt".to_owned()),
            pub_export_macro: export_macro.is_some(),
            export_macro_name: export_macro.map(str::to_owned),
            default_bindings_module: Some(format!("zraft_backend::bindings::{module}")),
            ..wit_bindgen_rust::Opts::default()
        };
        let world = resolve.select_world(&packages, Some(world))?;
        let mut files = Files::default();
        options.build().generate(&mut resolve.clone(), world, &mut files)?;

        let (_, contents) = files.iter().next().ok_or("the generator has written nothing")?;
        fs::write(dir.join(module).with_extension("rs"), contents)?;
    }
    Ok(())
}
