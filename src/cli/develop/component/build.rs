//! `zraft component build`: builds a project into a component.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use crate::cli::common::output::{Failure, Output};
use crate::cli::common::units::size;
use crate::tools::project::{FileName, Project};
use crate::types::Digest;

#[derive(Debug, Args)]
pub(in crate::cli) struct Build {
    /// Directory of the project.
    #[arg(value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Output file. [default: `service.wasm` or `backend.wasm` in the project]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
}

impl Build {
    pub(super) fn run(self, file_name: FileName, output: Output) -> Result<(), Failure> {
        let project = Project::open(&self.dir)?;
        let (file, component) = project.build(self.output.as_deref(), file_name)?;

        let language = project.language();
        let size_bytes = component.len() as u64;
        let digest = Digest::of(&component);
        output.result(
            format_args!("built {} from {language}: {}, digest {digest}", file.display(), size(size_bytes)),
            &json!({
                "file": file,
                "language": language.to_string(),
                "size_bytes": size_bytes,
                "digest": digest.to_string(),
            }),
        );
        Ok(())
    }
}
