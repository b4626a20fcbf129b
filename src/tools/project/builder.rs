//! Builds a project whenever its sources change, on a thread of its own.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::build::{FileName, Inputs, Project};
use super::client_file::ClientFile;
use super::error::ProjectError;
use super::sources::{MAX_ENTRIES, Sources};
use crate::interface::Interface;
use crate::protocol::UpgradeTarget;
use crate::store::COMPILED_FOLDER;
use crate::types::Digest;
use crate::wasm::{GUEST_THREAD_STACK_BYTES, Wasm, WasmComponent};

/// The builder deletes what it does not need there, and `--data` can name any directory. So the name must be zraft's own.
const CACHE_DIR: &str = "zraft-compiled";

/// A component that nodes will accept.
pub(crate) struct Build {
    pub(crate) component: Bytes,
    /// If it is a service: its functions, and what an upgrade to it must know.
    pub(crate) service: Option<(Arc<Interface>, UpgradeTarget)>,
    pub(crate) started: Instant,
}

pub(crate) struct Builder {
    project: Project,
    /// The directory of `zraft dev`, and those of its nodes.
    data: PathBuf,
    node_dirs: Vec<PathBuf>,
}

impl Builder {
    pub(crate) fn new(project: Project, data: PathBuf, node_dirs: Vec<PathBuf>) -> Self {
        Self { project, data, node_dirs }
    }

    /// Builds now, and after each change. The thread ends with the process. Calls `warn` if it will miss changes.
    pub(crate) fn start(
        self,
        clients: &[ClientFile],
        warn: fn(&str),
    ) -> Result<mpsc::Receiver<Result<Build, ProjectError>>, ProjectError> {
        let wasm = Wasm::in_process(&self.cache()).map_err(|error| ProjectError::failed(error.to_string()))?;

        let written = clients.iter().map(ClientFile::path).chain([self.data.as_path()]);
        // The directory is scanned by the name that it was given, so that `.` is still found after it was moved.
        let dir = self.project.dir();
        let real = canonical(dir);
        let ignored = written.filter_map(|path| Some(dir.join(canonical(path).strip_prefix(&real).ok()?)));
        let mut sources = Sources::new(dir.to_owned(), ignored.collect());
        if sources.is_incomplete {
            warn(&format!("only the first {MAX_ENTRIES} files of the project are watched"));
        }

        let (builds, receiver) = mpsc::channel(1);
        let run = move || {
            let (mut inputs, mut warnings) = (Inputs::new(), Vec::new());
            loop {
                let started = SystemTime::now();
                let mut read = Inputs::new();
                let build = self.build(&wasm, &mut read, &mut warnings);
                // A build that fails can stop before it has read everything.
                if build.is_ok() {
                    inputs.clear();
                }
                inputs.append(&mut read);
                sources.set_inputs(&inputs, started);

                if builds.blocking_send(build).is_err() {
                    return;
                }
                sources.wait_for_change();
            }
        };
        let thread = thread::Builder::new().name("zraft-build".to_owned()).stack_size(GUEST_THREAD_STACK_BYTES);
        thread.spawn(run).map_err(|error| ProjectError::failed(format!("cannot start a thread: {error}")))?;
        Ok(receiver)
    }

    fn build(&self, wasm: &Wasm, inputs: &mut Inputs, warnings: &mut Vec<u8>) -> Result<Build, ProjectError> {
        let started = Instant::now();
        let refused = |reason| ProjectError::failed(format!("nodes would refuse it: {reason}"));
        let compile = |component: &[u8]| wasm.compile_component(component).map_err(refused);
        let (_, component, compiled) = self.project.build_with(None, FileName::ByKind, inputs, warnings, compile)?;

        // Both only save time or space.
        let _ = wasm.forget_all_but(&BTreeSet::from([Digest::of(&component)]));
        let _ = self.share_compiled_code();

        let service = match compiled {
            WasmComponent::Backend(_) => None,
            WasmComponent::Service(service) => {
                let description = service.description().map(|description| description.to_json());
                let target = UpgradeTarget { description, has_migration: service.has_migration(), drop: Vec::new() };
                Some((Arc::clone(service.interface()), target))
            }
        };
        Ok(Build { component: component.into(), service, started })
    }

    fn cache(&self) -> PathBuf {
        self.data.join(CACHE_DIR)
    }

    /// Links the compiled code into the caches of the nodes, which would otherwise all compile it again.
    fn share_compiled_code(&self) -> std::io::Result<()> {
        for file in fs::read_dir(self.cache())? {
            let file = file?;
            for node_dir in &self.node_dirs {
                // The node may have the file already.
                let _ = fs::hard_link(file.path(), node_dir.join(COMPILED_FOLDER).join(file.file_name()));
            }
        }
        Ok(())
    }
}

/// Resolves a path, whose last part need not exist.
fn canonical(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let in_parent = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    path.canonicalize().ok().or_else(in_parent).unwrap_or(path)
}
