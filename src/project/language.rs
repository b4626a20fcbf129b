//! The languages for which zraft has project templates and builds.

use std::fmt;

use clap::ValueEnum;

/// A language in which components can be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Language {
    /// Rust, with the SDK.
    Rust,
    /// C, with bindings generated from the contract.
    C,
    /// Python, built by componentize-py.
    Python,
    /// JavaScript: on zraft's engine for a service, and built by componentize-js for a backend.
    #[value(alias = "javascript")]
    Js,
    /// Go, built by its standard toolchain.
    Go,
    /// TypeScript, on zraft's engine. Only for services.
    #[value(alias = "typescript")]
    Ts,
}

impl Language {
    /// The file that marks a project whose interface is written in WIT.
    pub(crate) fn main_file(self) -> Option<&'static str> {
        match self {
            Self::Rust => Some("Cargo.toml"),
            Self::C => Some("machine.c"),
            Self::Python => Some("machine.py"),
            Self::Js => Some("machine.js"),
            Self::Go => Some("machine.go"),
            Self::Ts => None,
        }
    }

    /// The file in which a service declares its interface, if it needs no WIT.
    pub(crate) fn service_file(self) -> Option<&'static str> {
        match self {
            Self::Ts => Some("service.ts"),
            Self::Js => Some("service.js"),
            Self::Python => Some("service.py"),
            Self::Rust | Self::C | Self::Go => None,
        }
    }

    /// The command to run once in the project's directory before the first build, if any.
    pub(crate) fn preparation(self) -> Option<&'static str> {
        match self {
            Self::Rust | Self::C | Self::Go => None,
            Self::Python => Some("python3 -m venv .venv && .venv/bin/pip install -r requirements.txt"),
            Self::Js | Self::Ts => Some("npm install"),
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
            Self::Ts => "TypeScript",
        })
    }
}
