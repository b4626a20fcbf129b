//! The file with the endpoints and webhooks of the local nodes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cli::common::output::{Failure, complain};
use crate::server::node::Endpoints;

/// Its name in a project.
const FILE_NAME: &str = "endpoints.toml";

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct EndpointsFile {
    /// A project has one even if the file does not exist yet.
    path: Option<PathBuf>,
    /// As the nodes have it. `None` if there is no file.
    contents: Option<Vec<u8>>,
    pub(super) endpoints: Endpoints,
}

impl EndpointsFile {
    /// Loads the given file, or else that of the project, if it has one.
    pub(super) fn load(given: Option<&Path>, project: Option<&Path>) -> Result<Self, Failure> {
        let path = given.map(Path::to_owned).or_else(|| project.map(|dir| dir.join(FILE_NAME)));
        let Some(file) = path.as_ref().filter(|path| given.is_some() || path.exists()) else {
            return Ok(Self { path, ..Self::default() });
        };
        let contents = std::fs::read(file).ok();
        let endpoints = Endpoints::load(file).map_err(|error| Failure::usage(error.to_string()))?;
        Ok(Self { path, contents, endpoints })
    }

    /// The file that the nodes use.
    pub(super) fn used(&self) -> Option<&Path> {
        self.path.as_deref().filter(|_| self.contents.is_some())
    }

    /// Says that each change of the file needs a restart. Never returns.
    pub(super) async fn watch<T>(&self) -> T {
        let Some(path) = &self.path else { return std::future::pending().await };
        let (mut reported, mut seen) = (self.contents.clone(), self.contents.clone());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let earlier = std::mem::replace(&mut seen, std::fs::read(path).ok());
            // An editor can save in several steps.
            if seen != earlier || seen == reported {
                continue;
            }

            reported.clone_from(&seen);
            if seen != self.contents {
                complain(format_args!("warning: {} has changed: restart `zraft dev` to apply that", path.display()));
            }
            if let Some(Err(error)) = seen.as_ref().map(|_| Endpoints::load(path)) {
                complain(format_args!("warning: {error}"));
            }
        }
    }
}
