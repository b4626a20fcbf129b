//! The languages for which zraft has project templates and builds. The templates are also the only examples in C,
//! Python, JavaScript and Go.

use std::fmt;
use std::path::Path;

use clap::ValueEnum;
use include_dir::{Dir, include_dir};

use crate::cli::output::Failure;

/// A language in which components can be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Language {
    /// Rust, with the SDK.
    Rust,
    /// C, with bindings generated from the contract.
    C,
    /// Python, built by componentize-py.
    Python,
    /// JavaScript, built by componentize-js.
    Js,
    /// Go, built by its standard toolchain.
    Go,
}

/// The contract. Projects in languages other than Rust get a copy.
pub(super) const CONTRACT: &str = include_str!("../../../wit/zraft.wit");

/// The Rust SDK. Projects in Rust get a copy, because the crate is not published.
pub(super) static SDK: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/bundled/sdk");

/// The contract of services. Their projects get a copy.
pub(super) const SERVICE_CONTRACT: &str = include_str!("../../../wit/service.wit");

/// The Rust SDK for services. Their projects get a copy.
pub(super) static SERVICE_SDK: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/bundled/service");

/// The project template for services.
pub(super) static SERVICE: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/src/cli/component/templates/service");

static RUST: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/src/cli/component/templates/rust");
static C: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/src/cli/component/templates/c");
static PYTHON: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/src/cli/component/templates/python");
static JS: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/src/cli/component/templates/js");
static GO: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/src/cli/component/templates/go");

impl Language {
    /// Detects the language of the project in a directory by its main file.
    pub(super) fn of(dir: &Path) -> Result<Self, Failure> {
        let all = Self::value_variants().iter().copied();
        all.into_iter().find(|language| dir.join(language.main_file()).is_file()).ok_or_else(|| {
            let files: Vec<_> = Self::value_variants().iter().map(|language| language.main_file()).collect();
            let dir = dir.display();
            Failure::usage(format!("there is no project in {dir}: it has none of the files {}", files.join(", ")))
        })
    }

    fn main_file(self) -> &'static str {
        match self {
            Self::Rust => "Cargo.toml",
            Self::C => "machine.c",
            Self::Python => "machine.py",
            Self::Js => "machine.js",
            Self::Go => "machine.go",
        }
    }

    /// The project template.
    pub(super) fn template(self) -> &'static Dir<'static> {
        match self {
            Self::Rust => &RUST,
            Self::C => &C,
            Self::Python => &PYTHON,
            Self::Js => &JS,
            Self::Go => &GO,
        }
    }

    /// The command to run once in the project's directory before the first build, if any.
    pub(super) fn preparation(self) -> Option<&'static str> {
        match self {
            Self::Rust | Self::C | Self::Go => None,
            Self::Python => Some("python3 -m venv .venv && .venv/bin/pip install -r requirements.txt"),
            Self::Js => Some("npm install"),
        }
    }
}

impl fmt::Display for Language {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rust => "Rust",
            Self::C => "C",
            Self::Python => "Python",
            Self::Js => "JavaScript",
            Self::Go => "Go",
        })
    }
}
