//! Why a project cannot be created or built.

#[derive(Debug, thiserror::Error)]
pub(crate) enum ProjectError {
    /// A directory, a file or a language that the caller has named is unsuitable.
    #[error("{0}")]
    Usage(String),
    /// A tool is missing or has failed, or its result cannot be used.
    #[error("{0}")]
    Failed(String),
}

impl ProjectError {
    pub(super) fn usage(message: impl Into<String>) -> Self {
        Self::Usage(message.into())
    }

    pub(super) fn failed(message: impl Into<String>) -> Self {
        Self::Failed(message.into())
    }
}
