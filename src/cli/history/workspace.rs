//! Runs a command that replays on a thread of its own, so that a signal can end it and its temporary files are removed.

use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::cli::common::output::Failure;
use crate::cli::common::runtime::block_on;
use crate::cli::common::signals::Signals;
use crate::cli::compile;
use crate::tools::history::Workspace;
use crate::util::temporary;
use crate::wasm::GUEST_THREAD_STACK_BYTES;

/// Creates a directory that only this user can read, since it gets a cluster's data.
pub(in crate::cli) fn private_directory() -> Result<TempDir, Failure> {
    temporary::private_directory("zraft-")
        .map_err(|error| Failure::failed(format!("cannot create a temporary directory, which TMPDIR selects: {error}")))
}

pub(in crate::cli) fn open(directory: PathBuf) -> Result<Workspace, Failure> {
    Ok(Workspace::open(directory, compile::compiler()?)?)
}

/// Runs `work` in a workspace, until it ends or a signal arrives.
pub(in crate::cli) fn run<T: Send + 'static>(
    directory: &Path,
    work: impl FnOnce(&Workspace) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let directory = directory.to_owned();
    let in_workspace = move || work(&open(directory)?);
    until_signal(in_workspace, Failure::failed("interrupted"))
}

/// Runs `work` on a thread with a stack for guests. At a signal it returns without waiting for that thread, so that the
/// caller can remove the temporary files.
pub(in crate::cli) fn until_signal<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
    interrupted: Failure,
) -> Result<T, Failure> {
    block_on(async {
        let (mut signals, (done, result)) = (Signals::listen_with_hangup()?, oneshot::channel());
        let thread = std::thread::Builder::new().name("zraft-replay".to_owned()).stack_size(GUEST_THREAD_STACK_BYTES);
        let spawned = thread.spawn(move || drop(done.send(work())));
        spawned.map_err(|error| Failure::failed(format!("the system refused a thread: {error}")))?;
        tokio::select! {
            result = result => result.unwrap_or_else(|_| Err(Failure::failed("the replay panicked: this is a bug in zraft"))),
            () = signals.received() => Err(interrupted),
        }
    })
}
