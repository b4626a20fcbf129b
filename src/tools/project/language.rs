//! The languages for which zraft has project templates and builds.

use std::fmt;

/// A language in which components can be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Language {
    Rust,
    C,
    Python,
    Js,
    Go,
    Ts,
}

impl Language {
    /// A directory with the files of several languages is a project in the first of them.
    pub(crate) const ALL: [Self; 6] = [Self::Rust, Self::C, Self::Python, Self::Js, Self::Go, Self::Ts];

    /// The file that marks a project whose interface is written in WIT.
    pub(super) fn main_file(self) -> Option<&'static str> {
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
    pub(super) fn service_file(self) -> Option<&'static str> {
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
