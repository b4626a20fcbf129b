//! `zraft component update`: replaces a project's copy of its SDK.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use crate::cli::common::output::{Failure, Output};
use crate::tools::project::{self, Project};

#[derive(Debug, Args)]
pub(in crate::cli) struct Update {
    /// Directory of the project.
    #[arg(value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

impl Update {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let project::Update { changed, backup, needs_install } = project::update(&Project::open(&self.dir)?)?;

        let mut text = if changed.is_empty() {
            "The project's copy of the SDK is that of this version of zraft.".to_owned()
        } else {
            let kept = backup.as_ref().map(|dir| format!(" The former ones are in {}.", dir.display()));
            format!(
                "Updated {} of the project's files.{}\nBefore you upgrade a cluster, build the project, and run `zraft \
                 component check NEW --from OLD`.",
                changed.len(),
                kept.unwrap_or_default()
            )
        };
        if needs_install {
            text += "\nThe project has no .venv. In its environment, run `pip install --force-reinstall -r requirements.txt`.";
        }
        output.result(text, &json!({ "changed": changed, "backup": backup, "needs_install": needs_install }));
        Ok(())
    }
}
