//! Fits a Rust project to the cargo workspace around it.
//!
//! Cargo reads profiles only from the root of a workspace, and refuses a root that is also another workspace's member.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use toml::Table;

use super::build::tools::ask;

/// The settings of a release build.
const PROFILE: &str = r#"
[profile.release]
lto = true
codegen-units = 1
# An integer overflow fails the call, as it does in `cargo test`. Otherwise the number would wrap around.
overflow-checks = true
panic = "abort"
strip = true
"#;

const OWN_WORKSPACE: &str = r#"
# Keeps this crate out of a workspace in a parent directory. To join that, add the crate to its members, and delete this
# table and the profile. `zraft component build` then supplies the profile.
[workspace]
# Clients in that workspace can depend on the calls.
exclude = ["api", "zraft-backend"]
"#;

/// Where cargo places a project.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Placement {
    /// In no workspace but its own.
    Root,
    /// In the workspace with this directory.
    Member(PathBuf),
    /// Cargo is missing or refuses the project, as it does below a workspace that does not list it.
    Unknown,
}

impl Placement {
    /// Asks this `cargo`, which neither resolves dependencies nor writes files for that.
    pub(super) fn of(dir: &Path, mut cargo: Command) -> Self {
        let metadata = ask(dir, cargo.args(["metadata", "--no-deps", "--format-version=1"]));
        let metadata: Value = metadata.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
        match metadata["workspace_root"].as_str().map(PathBuf::from) {
            Some(root) if root.canonicalize().ok() == dir.canonicalize().ok() => Self::Root,
            Some(root) => Self::Member(root),
            None => Self::Unknown,
        }
    }

    /// The tables that end the manifest of a new backend.
    pub(super) fn manifest_tables(&self) -> String {
        match self {
            Self::Root => PROFILE.to_owned(),
            Self::Member(_) => String::new(),
            Self::Unknown => [PROFILE, OWN_WORKSPACE].concat(),
        }
    }

    /// The arguments for cargo that give a member the settings which its workspace lacks. Overflow checks are always
    /// among them, because a workspace that turns them off for its programs would change the component's results.
    pub(super) fn profile_arguments(&self) -> Vec<String> {
        let Self::Member(root) = self else { return Vec::new() };
        let theirs = release_profile(&std::fs::read_to_string(root.join("Cargo.toml")).unwrap_or_default());

        let ours = release_profile(PROFILE).into_iter();
        let needed = ours.filter(|(key, _)| key == "overflow-checks" || !theirs.contains_key(key));
        needed.map(|(key, value)| format!("--config=profile.release.{key}={value}")).collect()
    }
}

fn release_profile(manifest: &str) -> Table {
    let manifest: Table = manifest.parse().unwrap_or_default();
    let profile = manifest.get("profile").and_then(|profiles| profiles.get("release")?.as_table());
    profile.cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_keeps_overflow_checks_and_otherwise_follows_its_workspace() {
        let root = tempfile::tempdir().unwrap();
        let manifest = "[workspace]\n[profile.release]\noverflow-checks = false\nlto = 'thin'\nstrip = false\n";
        std::fs::write(root.path().join("Cargo.toml"), manifest).unwrap();

        let mut arguments = Placement::Member(root.path().to_owned()).profile_arguments();
        arguments.sort();
        let expected = ["codegen-units=1", "overflow-checks=true", r#"panic="abort""#];
        assert_eq!(arguments, expected.map(|setting| format!("--config=profile.release.{setting}")));
        assert!(Placement::Root.profile_arguments().is_empty());
    }
}
