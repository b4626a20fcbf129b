//! `c-bindings DIR`: generates `backend.c` and `backend.h`, the C bindings of the contract, which
//! `zraft component new --lang c` copies into projects. They are committed, so that authors need only a C compiler.
//!
//! They are the output of `wit-bindgen c` with short names and two corrections:
//! - `wit-bindgen` exports the destructors of resources under their C names, such as `snapshot_reader` instead of
//!   `snapshot-reader`. The host would not find them, and the memory of resources would never be freed.
//! - `wit-bindgen` requires an object file that describes the contract. zraft adds that description itself.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use wit_bindgen_core::Files;
use wit_bindgen_core::wit_parser::Resolve;

const CONTRACT: &str = include_str!("../../../sdks/backend/wit/zraft.wit");

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [dir] = arguments.as_slice() else {
        eprintln!("usage: c-bindings DIR");
        return ExitCode::from(2);
    };
    match write(Path::new(dir)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("c-bindings: {error}");
            ExitCode::FAILURE
        }
    }
}

fn write(dir: &Path) -> Result<(), Box<dyn Error>> {
    let mut resolve = Resolve::new();
    let package = resolve.push_source("zraft.wit", CONTRACT)?;
    let world = resolve.select_world(&[package], None)?;
    let short = |interface: &str| (format!("zraft:backend/{interface}@0.1.0"), interface.to_owned());
    let options = wit_bindgen_c::Opts {
        no_object_file: true,
        rename: vec![short("machine"), short("types")],
        ..wit_bindgen_c::Opts::default()
    };
    let mut files = Files::default();
    options.build().generate(&mut resolve, world, &mut files)?;
    fs::create_dir_all(dir)?;
    for (name, contents) in files.iter() {
        fs::write(dir.join(name), corrected(std::str::from_utf8(contents)?)?)?;
    }
    Ok(())
}

fn corrected(text: &str) -> Result<String, &'static str> {
    const LINK: &str = "// Ensure that the *_component_type.o object is linked in";
    let text = text.split(LINK).next().unwrap_or(text);
    if text.contains("__component_type_object_force_link") {
        return Err("the generated code requires its object file in an unknown way; adapt this correction");
    }
    Ok(text.trim_end().replace("#[dtor]snapshot_", "#[dtor]snapshot-") + "\n")
}
