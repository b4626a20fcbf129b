//! The components that commands are given: files, or the ones bundled with zraft.

use std::path::Path;

use bytes::Bytes;

use crate::bundled::{COUNTER, KV, LOCK, QUEUE, SEATS};
use crate::cli::common::output::{Failure, complain};
use crate::cli::common::progress;
use crate::client::Client;
use crate::wasm::{ignored_export_warning, ignored_exports};

/// The bundled components by name.
static BUNDLED: &[(&str, &[u8])] =
    &[("kv", KV), ("counter", COUNTER), ("lock", LOCK), ("queue", QUEUE), ("seats", SEATS)];

/// The progress message while nodes compile a component.
pub(in crate::cli) const COMPILING: &str = "the nodes compile the component if it is new to them";

/// The progress message while a component is sent to the nodes: the upload, and then `after_upload`.
pub(in crate::cli) fn component_progress(client: &Client, size_bytes: u64, after_upload: &str) -> String {
    match client.uploaded_bytes() {
        done if done < size_bytes => format!("uploading the component: {}", progress::amount(done, size_bytes)),
        _ => after_upload.to_owned(),
    }
}

/// Reads a component from a file, or returns a bundled one. A file takes precedence over a bundled component of the
/// same name.
pub(in crate::cli) fn read_component(path: &Path) -> Result<Bytes, Failure> {
    let bundled = BUNDLED.iter().find(|(name, _)| path.to_str() == Some(name) && !path.exists());
    if let Some((_, bytes)) = bundled {
        return Ok(Bytes::from_static(bytes));
    }
    if path.is_dir() {
        let dir = path.display();
        return Err(Failure::usage(format!(
            "{dir} is a directory: specify the .wasm file that `zraft component build {dir}` writes"
        )));
    }

    let file = path.display();
    let bytes =
        std::fs::read(path).map_err(|error| Failure::usage(format!("cannot read the component {file}: {error}")))?;
    for interface in ignored_exports(&bytes) {
        complain(format_args!("warning: {}", ignored_export_warning(interface, &file)));
    }
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tools::project::is_service;

    #[test]
    fn the_exports_of_a_component_determine_its_kind() {
        for (name, component) in BUNDLED {
            assert_eq!(is_service(component), *name == "seats", "{name}");
        }
        assert!(!is_service(b"not WebAssembly"));
    }
}
