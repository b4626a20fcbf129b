//! The errors of conversions, and the exceptions that they become.

use std::fmt::Display;

use rquickjs::function::Constructor;

use crate::state::context;

pub(super) type Result<T> = std::result::Result<T, Error>;

pub(super) enum Error {
    /// A getter has thrown, or the engine has failed.
    Engine(rquickjs::Error),
    /// A value does not have its type. The path leads to it, as in `.lines[2].count`.
    Mismatch { path: String, problem: String },
}

impl Error {
    pub(super) fn new(problem: impl Into<String>) -> Self {
        Self::Mismatch { path: String::new(), problem: problem.into() }
    }

    pub(super) fn malformed() -> Self {
        Self::new("the stored bytes are not of this type")
    }

    pub(super) fn in_field(self, name: &str) -> Self {
        self.within(format_args!(".{name}"))
    }

    pub(super) fn in_item(self, position: usize) -> Self {
        self.within(format_args!("[{position}]"))
    }

    fn within(self, step: impl Display) -> Self {
        match self {
            Self::Mismatch { path, problem } => Self::Mismatch { path: format!("{step}{path}"), problem },
            engine => engine,
        }
    }

    pub(super) fn throw(self, label: &str) -> rquickjs::Error {
        let message = match self {
            Self::Engine(error) => return error,
            Self::Mismatch { path, problem } if path.is_empty() => format!("{label}: {problem}"),
            Self::Mismatch { path, problem } => format!("{label}, at {}: {problem}", path.trim_start_matches('.')),
        };
        // `Exception::throw_type` would cut the message short.
        let class = context().globals().get::<_, Constructor<'_>>("TypeError");
        class.and_then(|class| class.construct((message,))).map_or_else(|error| error, |error| context().throw(error))
    }
}

impl From<rquickjs::Error> for Error {
    fn from(error: rquickjs::Error) -> Self {
        Self::Engine(error)
    }
}
