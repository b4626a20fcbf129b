//! Exports the state of a backend. This computer replays a backup, so the cluster does no more work than for that.

use std::path::Path;

use super::arguments::Source;
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;
use crate::cli::history::{export_backup, workspace};
use crate::cli::operate::backup::download;
use crate::cli::operate::backup::files::Target;
use crate::util::rate_limit::RateLimiter;

pub(super) fn export(source: &Source, file: &Path, output: Output) -> Result<(), Failure> {
    let directory = workspace::private_directory()?;
    let backup = directory.path().join("cluster.backup");
    let target = Target::open(&backup)?;
    block_on(async {
        let admin = source.peers.admin(&source.identity.client()?);
        download(&admin, source.timeout(), target, &RateLimiter::new(0)).await
    })?;

    let file = file.to_owned();
    workspace::run(directory.path(), move |workspace| export_backup(workspace, backup, &file, output))
}
