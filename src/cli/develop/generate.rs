//! `zraft generate`: exports a service's functions and types for other languages and tools.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, ValueEnum};
use serde_json::json;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;
use crate::client::{LightSession, Service};
use crate::interface::{Interface, native_python, native_typescript, openapi, python, rust, typescript};
use crate::wasm::{Inspection, interface_of};

const DESCRIPTION_EXPORT: &[u8] = b"zraft:service/description";

#[derive(Debug, Args)]
pub(in crate::cli) struct Generate {
    /// What to generate.
    language: Language,
    /// The service: a component file, or peers of a cluster that runs it (name@host:port, separated by commas).
    target: PathBuf,
    /// File to write. [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Generate a client with one method for each function, typed errors, and the language's own names and types.
    /// Recommended for new programs. Without it, values keep their JSON form.
    #[arg(long)]
    native: bool,
    #[command(flatten)]
    identity: Identity,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Language {
    /// Types and a client for the package zraft.
    Typescript,
    /// Types and clients for the package zraft_client, for Python 3.10 and later.
    Python,
    /// Types and a client for the library zraft, always in the language's own names and types.
    Rust,
    /// An OpenAPI 3.1 document for the service's HTTP API.
    Openapi,
}

impl Language {
    fn describe(self, interface: &Interface, is_native: bool) -> String {
        match self {
            Self::Typescript if is_native => native_typescript(interface),
            Self::Python if is_native => native_python(interface),
            Self::Typescript => typescript(interface),
            Self::Python => python(interface),
            Self::Rust => rust(interface),
            Self::Openapi => format!("{:#}\n", openapi(interface)),
        }
    }
}

impl Generate {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        if self.native && matches!(self.language, Language::Openapi) {
            return Err(Failure::usage("--native is only for clients, not for openapi"));
        }
        let interface = self.interface()?;
        let text = self.language.describe(&interface, self.native);
        let Some(file) = self.output else {
            return output.bytes(text.as_bytes(), &json!({ "text": text }));
        };
        std::fs::write(&file, text)
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))?;
        output.result(format_args!("wrote {}", file.display()), &json!({ "file": file }));
        Ok(())
    }

    fn interface(&self) -> Result<Arc<Interface>, Failure> {
        match peers(&self.target)? {
            None => interface_of_file(&self.target),
            Some(Peers(peers)) => block_on(async {
                let session = LightSession::new(self.identity.client()?, peers);
                Ok(Service::new(session).await?.interface())
            }),
        }
    }
}

/// Parses the target as a list of peers. Returns `None` if it is a file.
fn peers(target: &Path) -> Result<Option<Peers>, Failure> {
    if target.exists() {
        return Ok(None);
    }
    let peers = target.to_str().and_then(|text| text.parse().ok());
    peers.map(Some).ok_or_else(|| {
        let target = target.display();
        Failure::usage(format!("there is no file {target}, and it is not a list of peers such as seats@10.0.0.1:7400"))
    })
}

fn interface_of_file(file: &Path) -> Result<Arc<Interface>, Failure> {
    let bytes =
        std::fs::read(file).map_err(|error| Failure::usage(format!("cannot read {}: {error}", file.display())))?;
    let invalid = |error: &dyn Display| Failure::usage(format!("{} is not a service: {error}", file.display()));
    // The rules are in the description, which takes compiling and running the component. Exports are named in plain
    // text, so most components without one skip that.
    if !bytes.windows(DESCRIPTION_EXPORT.len()).any(|window| window == DESCRIPTION_EXPORT) {
        return interface_of(&bytes).map(Arc::new).map_err(|error| invalid(&error));
    }
    match Inspection::of_cached(&bytes).map_err(|error| Failure::failed(error.to_string()))? {
        Inspection { refusal: Some(refusal), .. } => Err(invalid(&refusal)),
        Inspection { interface, .. } => interface.ok_or_else(|| invalid(&"it is a backend")),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;

    /// Shared, since reading it compiles the component.
    static SEATS: LazyLock<Arc<Interface>> = LazyLock::new(|| {
        interface_of_file(&Path::new(env!("CARGO_MANIFEST_DIR")).join("guests/dist/seats.wasm")).unwrap()
    });

    #[test]
    fn a_target_is_a_file_or_peers() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("seats@10.0.0.1:7400");
        std::fs::write(&file, "no component").unwrap();
        assert!(peers(&file).unwrap().is_none());
        assert!(interface_of_file(&file).is_err());
        assert_eq!(peers(Path::new("seats@10.0.0.1:7400,b@10.0.0.2:7400")).unwrap().unwrap().0.len(), 2);
        assert!(peers(Path::new("seats.wasm")).is_err());
    }

    /// The tests of nodes and the manual use that client.
    #[test]
    fn the_committed_client_of_seats_is_current() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let client = rust(&SEATS);
        let committed = std::fs::read_to_string(root.join("tests/docs/programs/seats.rs")).unwrap();
        assert!(
            client == committed,
            "run `zraft generate rust guests/dist/seats.wasm -o tests/docs/programs/seats.rs`"
        );
    }

    #[test]
    fn every_language_has_the_functions_and_comments_of_a_component() {
        assert!(SEATS.rule("here").unwrap().ephemeral);
        for (language, is_native) in Language::value_variants().iter().flat_map(|it| [(it, false), (it, true)]) {
            let text = language.describe(&SEATS, is_native);
            for part in ["set-capacity", "until-ms", "Holds seats of an event for 30 seconds."] {
                assert!(text.contains(part), "{language:?}: {part}");
            }
        }
    }
}
